// The machines of racks and other clusters in a network: the answer of `plait network foreign`.

import { projectPath, useResource, useTicks } from "../data/api.js";
import { html } from "../parts.js";
import { Facts } from "./facts.js";

// BGP's routes are no events of the cluster.
const REFRESH_MS = 5000;

export function Foreign({ network }) {
  const path = projectPath(network.project, `networks/${network.id}/foreign`);
  const { value } = useResource(path, useTicks(REFRESH_MS));
  const line = ({ mac, addresses, vtep, outranked }) =>
    `${addresses.map((ip) => (outranked.includes(ip) ? `${ip} (outranked)` : ip)).join(", ") || mac} behind ${vtep}`;
  return value?.items.length ? html`<${Facts} facts=${{ "Foreign endpoints": value.items.map(line) }} />` : null;
}
