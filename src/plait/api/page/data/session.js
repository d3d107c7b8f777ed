// Signing in. A token is exchanged for a cookie that scripts can't read, and is kept nowhere.

import { useLayoutEffect, useState } from "../vendor/hooks.js";
import { currentAddress, replace } from "./address.js";
import { read, request } from "./api.js";

export function useSession() {
  const [state, setState] = useState({ isPending: true });

  async function signIn(token) {
    setState({ isPending: true });
    try {
      if (token && !/^\s*[!-~]+\s*$/.test(token)) throw new Error("a token has no spaces or special letters: copy it again");
      if (token) await request("session", { method: "POST", headers: { Authorization: `Bearer ${token.trim()}` } });
      setState({ user: await read("session") });
    } catch (error) {
      setState(token || error.status !== 401 ? { error } : {});
    }
  }

  function signOut() {
    request("session", { method: "DELETE" }).then(
      () => setState({}),
      (error) => setState({ error: new Error(`the session has not ended, because ${error.message}`) }),
    );
  }

  useLayoutEffect(() => {
    function takeToken() {
      const { token = "" } = currentAddress();
      if (token) replace({ token: null });
      return token;
    }
    signIn(takeToken());
    addEventListener("hashchange", () => currentAddress().token && signIn(takeToken()));
  }, []);

  return {
    ...state,
    signIn,
    signOut,
    expire: () => setState({ error: new Error("the session has ended: sign in again") }),
  };
}
