// The containers of all hosts, as `plait ps` lists them.

import { useMemo } from "../vendor/hooks.js";
import { projectPath, useResource, useTicks } from "../data/api.js";
import { Card, Empty, Failure, Mark, Message, NoMatch, counted, dated, duration, html, joined } from "../parts.js";
import { logsOf } from "./logs.js";

const INTERVAL_MS = 4000;
const DAY_MS = 86_400_000;
const HEADS = ["Name", "Host", "Service", "State", "Since", "Restarts", "Image", "Ports"];

/** A name that a workload's author chose. Invisible characters are written out, as in a terminal. */
const Name = ({ text }) =>
  text && html`<bdi>${text.replace(/[\p{C}\p{Zl}\p{Zp}]/gu, (one) => `\\u{${one.codePointAt(0).toString(16)}}`)}</bdi>`;

function age(time) {
  const ms = Math.max(0, Date.now() - new Date(time));
  return `${ms < 2 * DAY_MS ? duration(ms) : `${Math.floor(ms / DAY_MS)} d`} ago`;
}

function markOf({ is_current, state, health, exit_code }) {
  if (!is_current) return "unknown";
  if (health === "unhealthy" || state === "restarting" || state === "dead") return "error";
  if (state === "running") return health === "starting" ? "silent" : "up";
  return exit_code ? "down" : "silent";
}

const stateOf = ({ state, health, exit_code }) => ((health ?? exit_code) === null ? state : `${state} (${health ?? exit_code})`);
const serviceOf = (row) => [row.application, row.service].filter(Boolean).join("/") + (row.is_one_off ? " (run)" : "");
const textOf = (row) => [row.name, row.host, row.project, serviceOf(row), stateOf(row), row.image, ...row.ports].join(" ");

const note = (text) => text && html`<p class="quiet">${text}</p>`;
const variant = (row, what) => row.differs[what] && html`<p><span class="tag">${what} ${row.differs[what]}</span></p>`;

function LogLink({ row, name, text }) {
  const label = html`<${Name} text=${text} />`;
  return name ? html`<a href=${logsOf(name, row.project || "default")} title="Show the logs">${label}</a>` : label;
}

const cells = (row) => [
  html`<b><${LogLink} row=${row} name="${row.name}@${row.host}" text=${row.name} /></b>`,
  row.host,
  row.service && html`<div><${LogLink} row=${row} name=${!row.is_one_off && serviceOf(row)} text=${serviceOf(row)} />${variant(row, "configuration")}</div>`,
  html`<div><span class="named"><${Mark} state=${markOf(row)} /><${Name} text=${stateOf(row)} /></span>
    ${note(!row.is_current && (row.as_of ? `as of ${age(row.as_of)}` : "may be outdated"))}</div>`,
  row.since && html`<span title=${dated(row.since)}>${age(row.since)}</span>`,
  String(row.restarts),
  row.image && html`<div title=${row.image_id}><${Name} text=${row.image} />${variant(row, "image")}</div>`,
  row.ports.length && html`<div>${row.ports.map((ports) => html`<p><${Name} text=${ports} /></p>`)}</div>`,
];

export function Containers({ address: { q = "" }, cluster: { project } }) {
  const path = projectPath(project ?? "default", "containers", { all_projects: !project });
  const { value, error, warning } = useResource(path, useTicks(INTERVAL_MS));
  const found = useMemo(() => {
    const words = q.toLowerCase().split(/\s+/).filter(Boolean);
    return value?.items.filter((row) => words.every((word) => textOf(row).toLowerCase().includes(word) || row.id.startsWith(word)));
  }, [value, q]);
  if (!value) return html`<${Failure} error=${error} />`;
  const gaps = warning && html`<p class="quiet"><${Message} text=${warning} /></p>`;
  if (!value.items.length) {
    return html`${gaps}<${Empty} title="No containers yet"><p>Compose's containers and those in Plait's networks show here.</p><//>`;
  }
  if (!found.length) return html`${gaps}<${NoMatch} />`;
  const byProject = [...Map.groupBy(found, (row) => row.project)].sort(([one], [other]) => !one - !other);
  const card = ([name, rows]) => html`<${Card} key=${name} look="containers" heads=${HEADS} items=${rows} cells=${cells}
    title=${name ? `Project ${name}` : "Outside of Plait's networks"}
    about=${joined(counted(rows.length, "container"), `${rows.filter((row) => row.state === "running").length} running`)} />`;
  return [gaps, byProject.map(card)];
}
