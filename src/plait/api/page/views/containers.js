// The containers of all hosts, as `plait ps` lists them.

import { useMemo } from "../vendor/hooks.js";
import { projectPath, useResource, useTicks } from "../data/api.js";
import { Card, Empty, Failure, Mark, NoMatch, Note, counted, dated, duration, html, joined, logsOf } from "../parts.js";

const INTERVAL_MS = 4000;
const DAY_MS = 86_400_000;
const HEADS = ["Name", "Host", "Service", "State", "Since", "Restarts", "Last end", "Image", "Ports"];

/** A name that a workload's author chose. Invisible characters are written out, as in a terminal. */
const Name = ({ text }) =>
  text && html`<bdi>${text.replace(/[\p{C}\p{Zl}\p{Zp}]/gu, (one) => `\\u{${one.codePointAt(0).toString(16)}}`)}</bdi>`;

function age(time) {
  const ms = Math.max(0, Date.now() - new Date(time));
  return `${ms < 2 * DAY_MS ? duration(ms) : `${Math.floor(ms / DAY_MS)} d`} ago`;
}

function markOf({ is_current, is_failing, state, health, exit_code }) {
  if (!is_current) return "unknown";
  if (is_failing) return "error";
  if (state === "running") return health === "starting" ? "silent" : "up";
  return exit_code ? "down" : "silent";
}

function stateOf({ state, health, exit_code, is_failing }) {
  const detail = is_failing && health !== "unhealthy" ? "failing" : (health ?? exit_code);
  return detail === null ? state : `${state} (${detail})`;
}

const serviceOf = (row) => [row.application, row.service].filter(Boolean).join("/") + (row.is_one_off ? " (run)" : "");
const textOf = (row) =>
  [row.name, row.host, row.project, serviceOf(row), stateOf(row), row.last_end?.reason, row.image, ...row.ports].join(" ");
/** Ids are random hex digits: a short word like "db" would find some by chance. */
const hasWord = (row, word) => textOf(row).toLowerCase().includes(word) || (word.length > 3 && row.id.startsWith(word));

const ago = (time) => time && html`<span title=${dated(time)}>${age(time)}</span>`;
const variant = (row, what) => row.differs[what] && html`<p><span class="tag">${what} ${row.differs[what]}</span></p>`;

function LogLink({ row, name, text }) {
  const label = html`<${Name} text=${text} />`;
  return name ? html`<a href=${logsOf(name, row.project)} title="Show the logs">${label}</a>` : label;
}

const cells = (row) => [
  html`<b><${LogLink} row=${row} name="${row.name}@${row.host}" text=${row.name} /></b>`,
  row.host,
  row.service && html`<div><${LogLink} row=${row} name=${!row.is_one_off && serviceOf(row)} text=${serviceOf(row)} />${variant(row, "configuration")}</div>`,
  html`<div><span class="named"><${Mark} state=${markOf(row)} /><${Name} text=${stateOf(row)} /></span>
    <${Note} text=${!row.is_current && (row.as_of ? `as of ${age(row.as_of)}` : "may be outdated")} /></div>`,
  ago(row.since),
  String(row.restarts),
  row.last_end && html`<div>${row.last_end.reason}<p class="quiet">${ago(row.last_end.at)}</p></div>`,
  row.image && html`<div title=${row.image_id}><${Name} text=${row.image} />${variant(row, "image")}</div>`,
  row.ports.length && html`<div>${row.ports.map((ports) => html`<p><${Name} text=${ports} /></p>`)}</div>`,
];

export function Containers({ address: { q = "" }, cluster: { project } }) {
  const path = projectPath(project ?? "default", "containers", { all_projects: !project });
  const { value, error, warning } = useResource(path, useTicks(INTERVAL_MS));
  const found = useMemo(() => {
    const words = q.toLowerCase().split(/\s+/).filter(Boolean);
    return value?.items.filter((row) => words.every((word) => hasWord(row, word)));
  }, [value, q]);
  if (!value) return html`<${Failure} error=${error} />`;
  const gaps = html`<${Failure} error=${error} /><${Note} text=${warning} />`;
  if (!value.items.length) {
    return html`${gaps}<${Empty} title="No containers yet"><p>Compose's containers and those in Plait's networks show here.</p><//>`;
  }
  if (!found.length) return html`${gaps}<${NoMatch} />`;
  const rank = ([project, rows]) => (rows.some((row) => row.is_failing) ? 0 : project ? 1 : 2);
  const byProject = [...Map.groupBy(found, (row) => row.project)].sort((one, other) => rank(one) - rank(other));
  const card = ([name, rows]) => html`<${Card} key=${name} look="containers" heads=${HEADS} items=${rows} cells=${cells}
    title=${name ? `Project ${name}` : "Outside of Plait's networks"}
    about=${joined(counted(rows.length, "container"), `${rows.filter((row) => row.state === "running").length} running`)} />`;
  return [gaps, byProject.map(card)];
}
