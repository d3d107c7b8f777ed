// Past problems and maintenance. They belong to the whole cluster, so a project's token can't read them.

import { useResource, useTicks } from "./api.js";

const INTERVAL_MS = 10_000;

/** Return `{incidents, maintenance, error, warning}`. The lists are missing until they are read. */
export function useHistory(user) {
  const ticks = useTicks(INTERVAL_MS);
  const [incidents, maintenance] = ["history", "maintenance"].map((name) =>
    useResource(user.project ? null : `status/${name}`, ticks),
  );
  return {
    incidents: incidents.value?.items,
    maintenance: maintenance.value?.items,
    error: incidents.error ?? maintenance.error,
    warning: incidents.warning ?? maintenance.warning,
  };
}

/** Return the object of maintenance as words, like "host h1". */
export const titleOf = (object) => object.replace(":", " ");

/** Return the start of the oldest of some present problems, once the history has it. */
export function startOf({ incidents = [] }, problems) {
  const isPresent = ({ code, object }) => problems.some((each) => each.code === code && each.object === object);
  return incidents.find((incident) => !incident.ended && isPresent(incident))?.started;
}
