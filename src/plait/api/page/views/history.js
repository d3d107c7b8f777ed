// Problems and maintenance with their times, the newest first.

import { titleOf } from "../data/history.js";
import { Card, Mark, Message, dated, duration, html, joined } from "../parts.js";

const ofIncident = ({ started, ended, severity, text, code, maintenance }) => ({
  started,
  ended,
  state: severity === "error" ? "error" : "degraded",
  text,
  note: joined(code, maintenance && `in the maintenance of ${titleOf(maintenance)}`),
});

const ofMaintenance = ({ started, until, state, object, reason }) => ({
  started: started ?? until,
  ended: state === "ended" && until,
  state: "silent",
  text: `Maintenance of ${titleOf(object)}`,
  note: joined(reason, state === "active" && until && `until ${dated(until)}`),
});

const cells = ({ started, ended, state, text, note }) => [
  html`<span class="named"><${Mark} state=${state} /><span><${Message} text=${text} /></span></span>
    <p class="quiet">${note}</p>`,
  dated(started),
  ended ? `${dated(ended)} (${duration(new Date(ended) - new Date(started))})` : html`<b>not yet</b>`,
];

export function History({ history: { incidents, maintenance = [], error, warning }, search = "" }) {
  if (!incidents && !error) return null;
  const entries = [...maintenance.map(ofMaintenance), ...(incidents ?? []).map(ofIncident)]
    .filter(({ text, note }) => `${text} ${note}`.toLowerCase().includes(search.trim().toLowerCase()))
    .sort((one, other) => new Date(other.started) - new Date(one.started));
  const none = search ? "none matches" : "none is recorded";
  return html`<${Card} title="Problems and maintenance" look="history" items=${entries} cells=${cells} error=${error} warning=${warning}
    about=${entries.length ? "of the whole cluster, in your time zone" : !error && !warning && none}
    heads=${["What", "Started", "Ended"]} />`;
}
