// The state of the view, kept in the URL's fragment.

import { useLayoutEffect, useState } from "../vendor/hooks.js";

export const currentAddress = () => Object.fromEntries(new URLSearchParams(location.hash.slice(1)));

/** Return the address with some fields changed; empty ones are removed. */
export function href(changes) {
  const fields = Object.entries({ ...currentAddress(), ...changes }).filter(([, value]) => value);
  return `#${new URLSearchParams(fields)}`;
}

export function go(changes) {
  location.hash = href(changes);
}

/** Change the address without a new entry in the browser's history. */
export function replace(changes) {
  history.replaceState(null, "", href(changes));
  dispatchEvent(new Event("hashchange"));
}

export function useAddress() {
  const [, setHash] = useState(location.hash);
  useLayoutEffect(() => {
    const update = () => setHash(location.hash);
    addEventListener("hashchange", update);
    return () => removeEventListener("hashchange", update);
  }, []);
  return currentAddress();
}
