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
import { go, useAddress } from "./data/address.js";
import { Cluster, matcher } from "./data/cluster.js";
import { useLive } from "./data/live.js";
import { problemsOf, useVerdict } from "./data/problems.js";
import { useSession } from "./data/session.js";
import { useWatcher } from "./data/watcher.js";
import { onKey } from "./keyboard.js";
import { Panel } from "./panel/panel.js";
import { Empty, Failure, html, selection } from "./parts.js";
import { Endpoints } from "./views/endpoints.js";
import { Events } from "./views/events.js";
import { Header, Health } from "./views/header.js";
import { NetworkMap } from "./views/map.js";
import { Rules } from "./views/rules.js";
import { SignIn } from "./views/sign-in.js";
import { TrafficScreen, watchedProject } from "./views/traffic.js";
import { Why } from "./views/why.js";

const TABS = [
  { name: "map", label: "Map", View: NetworkMap },
  { name: "endpoints", label: "Endpoints", View: Endpoints },
  { name: "rules", label: "Rules", View: Rules },
  { name: "why", label: "Why?", View: Why },
  { name: "events", label: "Events", View: Events },
  { name: "traffic", label: "Traffic", Screen: TrafficScreen },
];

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
  const found = JSON.stringify(verdict.value?.problems);
  const cluster = useMemo(() => new Cluster(live.rows ?? [], project, verdict.value), [live.rows, project, found]);
  const problems = useMemo(() => problemsOf(cluster, verdict.value), [cluster]);
  const tab = TABS.find((each) => each.name === address.view) ?? TABS[0];
  const matches = matcher(address);
  const watcher = useWatcher(watchedProject(cluster), cluster, tab.name === "traffic");
  const shared = { address, cluster, live, matches, problems, session, tab, verdict, watcher };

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
    <${Header} ...${shared} tabs=${TABS} onSearch=${selectBest} />
    ${
      live.rows
        ? html`
          <${Health} ...${shared} />
          <div class="workspace" data-stale=${Boolean(live.outage)}>
            <${tab.Screen ?? Screen} ...${shared} />
          </div>`
        : html`<${Empty} title=${live.outage?.title ?? "Loading …"}><${Failure} error=${live.outage?.error} /><//>`
    }
  `;
}

/** A tab's view beside the panel. A tab with a `Screen` of its own draws both. */
function Screen(shared) {
  const { name, View } = shared.tab;
  return html`<main key=${name} class="view-${name}"><${View} ...${shared} /></main><${Panel} ...${shared} />`;
}

render(html`<${Page} />`, document.getElementById("page"));
