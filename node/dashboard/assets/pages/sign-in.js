// @ts-check
// The sign-in page.

import { signIn } from "../api/client.js";
import { h } from "../ui/dom.js";
import { changed, use } from "../ui/runtime.js";
import { failure } from "../ui/widgets.js";

/**
 * @param {Error | undefined} error @param {boolean} hasEnded Whether the browser had a session.
 * @param {() => Promise<void>} enter Called once the browser has a session.
 */
export function signInPage(error, hasEnded, enter) {
  const state = use("sign in", () => ({ token: "", error }));
  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    signIn(state.token.trim()).then(enter).catch((refusal) => (state.error = refusal)).finally(changed);
  };
  // The loopback gateway accepts only its own links.
  const acceptsToken = location.protocol === "https:";
  return h("main.sign-in", null,
    h("form.card", { onsubmit },
      h("div.brand", null, h("img", { src: "icon.svg", alt: "" }), "Quorate"),
      h("h1", null, hasEnded ? "Your session has ended" : "Sign in"),
      state.error && failure(state.error),
      h("p", null, "Run ", h("code", null, "quorate dashboard"), " and open the link that it prints."),
      acceptsToken && [
        h("label.field", null, "Or paste a bearer token",
          h("input", {
            type: "password", required: true, autofocus: true, autocomplete: "off", value: state.token,
            oninput: (/** @type {any} */ event) => (state.token = event.target.value),
          })),
        h("button.button.primary", { type: "submit" }, "Sign in"),
        h("p.muted", null, h("code", null, "kubectl create token NAME"), " prints the token of a service account."),
      ]));
}
