// The verdict of health. The server computes it; this file only groups its problems for the screen.

import { useMemo } from "../vendor/hooks.js";
import { useResource, useTicks } from "./api.js";
import { bySeverity } from "./cluster.js";

const INTERVAL_MS = 5000;

/** Return `{value, error}` of the verdict. Some problems change no row, so time renews it, too. */
export function useVerdict(rows) {
  const ticks = useTicks(INTERVAL_MS);
  const version = useMemo(() => ({}), [rows, ticks]);
  return useResource(rows ? "problems" : null, version);
}

/** Return problems as `{state, title, subject, rows, reasons, own}`, the worst first. */
export function problemsOf(cluster, verdict) {
  const isHere = (problem) => cluster.covers(problem) && problem.code !== "no-host";
  const groups = Map.groupBy((verdict?.problems ?? []).filter(isHere), (each) =>
    JSON.stringify(each.kind === "port" ? [each.text] : [each.kind, each.project, each.name, each.peer]),
  );
  const describe = (own) => ({
    state: own.some((each) => each.severity === "error") ? "error" : "degraded",
    own,
    rows: [],
    reasons: [...new Set(own.map((each) => each.text))],
    ...(KINDS[own[0].kind] ?? ofOther)(cluster, own),
  });
  return [...groups.values()].map(describe).sort(bySeverity);
}

function ofOther(cluster, [problem]) {
  const { kind, name, project } = problem;
  const title = `${kind[0].toUpperCase()}${kind.slice(1)} ${cluster.label(problem)}`;
  return { title, subject: kind === "service" && cluster.named(kind, name, project) };
}

const KINDS = {
  cluster: () => ({ title: "The cluster" }),
  "http route": (cluster, [problem]) => ({ title: `Site ${cluster.label(problem)}` }),
  host(cluster, [{ name }]) {
    const host = cluster.named("host", name);
    const state = host && host.state !== "ok" ? host.state : "degraded";
    const ports = host ? cluster.of(host, "port") : [];
    const rows = ports.filter((port) => state === "dead" || port.state === "unknown");
    return { state, title: `Host ${name} is ${state}`, subject: host, rows };
  },
  path: (cluster, [{ name, peer }]) => ({
    title: `The path between ${name} and ${peer}`,
    rows: [name, peer].map((each) => cluster.named("host", each)).filter(Boolean),
  }),
  port: (cluster, own) => ({
    title: own.length === 1 ? "1 endpoint is not up" : `${own.length} endpoints are not up`,
    rows: own.map(({ name, project }) => cluster.named("port", name, project)).filter(Boolean),
  }),
};
