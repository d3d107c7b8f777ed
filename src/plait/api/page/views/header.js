// The two bars at the top: navigation, and the health of everything in one line.

import { useEffect } from "../vendor/hooks.js";
import { go, href, replace } from "../data/address.js";
import { Message, clock, counted, html, joined } from "../parts.js";

const STATES = {
  up: "Packets flow",
  down: "Something is missing, such as the host or the device",
  silent: "The host has not reported it yet",
  unknown: "The agent of its host is not running",
  error: "An operator is needed",
};

const root = document.documentElement;
root.dataset.theme = localStorage.getItem("theme") ?? "";

/** Switch between dark and light. The choice is stored only while it differs from the system's. */
function switchTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const next = (root.dataset.theme || system) === "dark" ? "light" : "dark";
  root.dataset.theme = next === system ? "" : next;
  localStorage.setItem("theme", root.dataset.theme);
}

export function Header({ address, cluster, session, tabs, tab, onSearch }) {
  const { user } = session;
  const { search = "q" } = tab;
  const tabLink = (each) =>
    html`<a href=${href({ view: each.name })} aria-current=${each === tab && "page"}>${each.label}</a>`;
  return html`<header>
    <h1 class="named"><img src="icon.svg" alt="" width="24" height="24" />Plait</h1>
    <nav>
      ${tabs.map(tabLink)}
    </nav>
    <input id="search" type="search" aria-label="Search" autocomplete="off"
      placeholder=${tab.search ? "Filter the lines" : "Search names, addresses, hosts"}
      value=${address[search] ?? ""}
      onInput=${(event) => replace({ [search]: event.target.value })}
      onKeyDown=${(event) => event.key === "Enter" && !tab.search && onSearch(event.target.value.trim())} />
    ${user.project ? html`<span class="tag">project ${user.project}</span>` : html`<${Projects} cluster=${cluster} />`}
    <button class="plain" aria-label="Dark or light" title="Dark or light" onClick=${switchTheme}>
      <i class="moon"></i>
    </button>
    <button class="plain" title="Signed in as ${user.name} (${user.role})" onClick=${session.signOut}>Sign out</button>
  </header>`;
}

function Projects({ cluster: { project = "", projects } }) {
  if (!project && projects.length < 2) return null;
  const choose = (event) => go({ project: event.target.value, in: null, select: null, edge: null });
  const names = [...new Set(["", ...projects, project])];
  return html`<select aria-label="Project" value=${project} onChange=${choose}>
    ${names.map((name) => html`<option value=${name}>${name || "All projects"}</option>`)}
  </select>`;
}

export function Health({ address, cluster, live: { outage }, problems, verdict: answer }) {
  const hosts = cluster.all("host");
  const [state, verdict] = verdictOf(hosts, problems, outage, answer);
  useEffect(() => void (document.title = `${verdict} · Plait`), [verdict]);
  const alive = hosts.filter((host) => host.state !== "dead").length;
  const detail = outage
    ? `Showing the state of ${clock(outage.since)}: ${outage.error.message}`
    : joined(
        answer.error?.message,
        `${alive} of ${counted(hosts.length, "host")} alive`,
        counted(cluster.all("network").length, "network"),
        counted(cluster.all("port").length, "endpoint"),
      );
  const ports = Map.groupBy(cluster.all("port"), (port) => port.state);
  return html`<section class="health" aria-label="Health" data-stale=${Boolean(outage)}>
    <h2 class="named"><i class="mark ${state}"></i><span role="status">${verdict}</span></h2>
    <p class="quiet"><${Message} text=${detail} /></p>
    <div class="states">
      <small>Endpoints</small>
      ${Object.entries(STATES).map(([name, meaning]) => {
        const count = ports.get(name)?.length ?? 0;
        const isChosen = address.state === name;
        return html`<button class="named" title=${meaning} aria-pressed=${isChosen} disabled=${!count && !isChosen}
          onClick=${() => go({ state: isChosen ? null : name })}>
          <i class="mark ${name}"></i><b>${count}</b> ${name}</button>`;
      })}
    </div>
  </section>`;
}

function verdictOf(hosts, problems, outage, { value, error }) {
  if (outage) return ["unknown", outage.title];
  if (!value || error) return ["unknown", error ? "No verdict" : "Checking …"];
  // An application has one entry for all its services.
  const count = problems.reduce((sum, { own }) => sum + (own[0].kind === "application" ? own.length : 1), 0);
  if (count) return [problems[0].state, counted(count, "problem")];
  return hosts.length ? ["allow", "All is well"] : ["silent", "No hosts yet"];
}
