import { Failure, html } from "../parts.js";

const focus = (input) => input?.focus();

export function SignIn({ session }) {
  function submit(event) {
    event.preventDefault();
    session.signIn(event.target.elements.token.value);
  }
  return html`<main class="sign-in">
    <form class="card" onSubmit=${submit}>
      <img src="icon.svg" alt="" width="40" height="40" />
      <h1>Sign in to Plait</h1>
      <label for="token">Token</label>
      <input id="token" type="password" autocomplete="current-password" required ref=${focus} />
      <${Failure} error=${session.error} />
      <button class="primary">Sign in</button>
      <p class="quiet">An admin creates a token with <code>plait api token create NAME --role reader --all-projects</code></p>
    </form>
  </main>`;
}
