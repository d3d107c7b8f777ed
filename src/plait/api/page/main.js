// The web UI. It only reads: every request but signing in and out is a GET.
//
//   data/    the API, the live rows, and functions of them; no markup
//   views/   the header, and one file for each tab
//   panel/   the right side: problems, or the selected object
//
// Rule 1: the screen is a function of the rows and of the URL's fragment, so a link shares a view.
// Rule 2: values enter markup only by `html`, which makes text nodes of them.

import { render } from "./vendor/preact.js";
import { useLayoutEffect, useMemo } from "./vendor/hooks.js";
import { go, href, useAddress } from "./data/address.js";
import { Cluster, matcher } from "./data/cluster.js";
import { useHistory } from "./data/history.js";
import { useLive } from "./data/live.js";
import { problemsOf, useVerdict } from "./data/problems.js";
import { useSession } from "./data/session.js";
import { useWatcher } from "./data/watcher.js";
import { onKey } from "./keyboard.js";
import { Panel } from "./panel/panel.js";
import { Empty, Failure, html, selection } from "./parts.js";
import { Applications, hasApplications } from "./views/applications.js";
import { Containers } from "./views/containers.js";
import { Endpoints } from "./views/endpoints.js";
import { Events } from "./views/events.js";
import { Header, Health } from "./views/header.js";
import { LogScreen } from "./views/logs.js";
import { NetworkMap } from "./views/map.js";
import { Rules } from "./views/rules.js";
import { SignIn } from "./views/sign-in.js";
import { TrafficScreen, watchedProject } from "./views/traffic.js";
import { Why } from "./views/why.js";

const TABS = [
  { name: "applications", label: "Applications", View: Applications },
  { name: "map", label: "Map", View: NetworkMap, folds: true },
  { name: "endpoints", label: "Endpoints", View: Endpoints, folds: true },
  { name: "rules", label: "Rules", View: Rules },
  { name: "why", label: "Why?", View: Why },
  { name: "events", label: "Events", View: Events },
  { name: "traffic", label: "Traffic", Screen: TrafficScreen },
  { name: "containers", label: "Containers", View: Containers },
];
const LOGS = { name: "logs", Screen: LogScreen, search: "filter" };

function Page() {
  const session = useSession();
  if (session.isPending) return null;
  return session.user ? html`<${Workspace} session=${session} />` : html`<${SignIn} session=${session} />`;
}

function Workspace({ session }) {
  const address = useAddress();
  const live = useLive(session.expire);
  const project = session.user.project ?? address.project;
  const verdict = useVerdict(live.rows);
  const history = useHistory(session.user);
  const found = JSON.stringify(verdict.value);
  const cluster = useMemo(() => new Cluster(live.rows ?? [], project, verdict.value), [live.rows, project, found]);
  const folded = useMemo(() => {
    const rows = live.rows?.filter((row) => !cluster.isPlumbing(row));
    return rows?.length === live.rows?.length ? cluster : new Cluster(rows, project, verdict.value);
  }, [cluster]);
  const shown = address.parts ? cluster : folded;
  const first = useMemo(() => TABS[hasApplications(cluster) ? 0 : 1], [!live.rows]);
  const problems = useMemo(() => problemsOf(cluster, verdict.value), [cluster]);
  const tab = [...TABS, LOGS].find((each) => each.name === address.view) ?? first;
  const matches = matcher(address);
  const watcher = useWatcher(watchedProject(folded), cluster, tab.name === "traffic");
  const shared = { address, cluster, folded, history, live, matches, problems, session, shown, tab, verdict, watcher };

  useLayoutEffect(() => {
    const listener = (event) => onKey(event, TABS);
    addEventListener("keydown", listener);
    return () => removeEventListener("keydown", listener);
  }, []);

  function selectBest(q) {
    const best = cluster.search(q);
    if (best) go(selection(best));
  }

  return html`
    <${Header} ...${shared} cluster=${shown} tabs=${TABS} onSearch=${selectBest} />
    ${
      live.rows
        ? html`
          <${Health} ...${shared} cluster=${shown} />
          <div class="workspace" data-stale=${Boolean(live.outage)}>
            <${tab.Screen ?? Screen} ...${shared} />
          </div>`
        : html`<${Empty} title=${live.outage?.title ?? "Loading …"}><${Failure} error=${live.outage?.error} /><//>`
    }
  `;
}

/** A tab's view beside the panel. A tab with a `Screen` of its own draws both. */
function Screen(shared) {
  const { address, cluster, folded, shown, tab } = shared;
  const toggle = html`<a class="quiet" href=${href({ parts: address.parts ? null : "shown" })}>
    ${address.parts ? "Hide" : "Show"} Plait's own routers, networks and ports</a>`;
  return html`<main key=${tab.name} class="view-${tab.name}">
      <${tab.View} ...${shared} cluster=${tab.folds ? shown : cluster} />${tab.folds && folded !== cluster && toggle}
    </main>
    <${Panel} ...${shared} />`;
}

render(html`<${Page} />`, document.getElementById("page"));
