// Exchanges an API key or token for a session cookie.

import { ROOT, send, session } from "./api.js";
import { h } from "./dom.js";
import { form, labelled } from "./forms.js";
import { refresh } from "./loading.js";
import { button, heading, prose, toast } from "./parts.js";

export function signInPage() {
  const secret = h("input", { type: "password", required: true, autocomplete: "off", pattern: "[ -~]+" });
  async function signIn() {
    const headers = { Authorization: `Bearer ${secret.value.trim()}` };
    secret.value = "";
    await send("session", { method: "POST", headers });
    refresh(location.hash === "#/sign-in" ? "#/" : location.hash);
  }
  const hint = prose("Project owners create API keys in the console or with `stoa key create`. This page does not store yours.");
  return h(
    "div",
    "card padded stack gate",
    heading("Welcome", "Sign in to Stoa"),
    session.has_login && h("a", { class: "button primary", href: `${ROOT}login` }, "Use your organization's account"),
    form(labelled("API key or token", secret, hint), "Sign in", signIn),
    session.who && h("a", { href: `${ROOT}#/` }, `Continue as ${session.who}`),
  );
}

export function visitor() {
  // Reloading the page discards everything that this user was shown.
  const signOut = () =>
    send("session", { method: "DELETE" }).then(
      () => location.reload(),
      (error) => toast(`You are still signed in. ${error.message}`),
    );
  return [
    h("span", "who muted", session.who),
    session.signed_in ? button("Sign out", signOut, "quiet") : h("a", { href: `${ROOT}#/sign-in` }, "Sign in"),
  ];
}
