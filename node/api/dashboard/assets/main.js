// @ts-check
// Entry point: signs in, then renders the page that the URL selects.

import { onSignInElsewhere, session, signIn, whoAmI } from "./api/client.js";
import { useKind } from "./api/kinds.js";
import { applicationsPage } from "./pages/applications.js";
import { backupsPage } from "./pages/backups.js";
import { detailPage } from "./pages/detail.js";
import { applyPage, guardKeptText } from "./pages/editor.js";
import { listPage, workloadsPage } from "./pages/list.js";
import { overviewPage } from "./pages/overview.js";
import { projectPage } from "./pages/project.js";
import { servicePage } from "./pages/service.js";
import { settingsPage } from "./pages/settings.js";
import { applyTheme, shell } from "./pages/shell.js";
import { signInPage } from "./pages/sign-in.js";
import { startNavigation } from "./ui/navigation.js";
import { currentRoute, parseRoute, selectNamespace } from "./ui/router.js";
import { changed, mount, releaseAll } from "./ui/runtime.js";
import { failure, loading } from "./ui/widgets.js";

let user = "";
/** @type {any} The reason why the link or the session was not accepted. */
let signInError;

/** Redeems the link's one-time code, if there is one. A used link still works in a browser that has a session. */
async function authenticate() {
  const { parameters } = parseRoute(location.hash);
  const [code, namespace] = [parameters.get("code"), parameters.get("namespace")];
  if (namespace) selectNamespace(namespace);
  if (code) {
    history.replaceState(null, "", "#/");
    await signIn(code).catch((error) => (signInError = error));
  }
  try {
    user = await whoAmI();
    signInError = undefined;
  } catch (/** @type {any} */ error) {
    if (error.code !== 401) signInError = error;
  }
}

/** Shows the pages after a sign-in. The same user keeps unsaved text, and a reload discards that of another. */
async function enter() {
  const name = await whoAmI();
  if (user && user !== name) return location.reload();
  user = name;
  // Informers do not recover from a refused session.
  releaseAll();
  session.isRefused = false;
  changed();
}

function page() {
  const route = currentRoute();
  if (route.page === "projects" && route.name) return route.service ? servicePage(route) : projectPage(route);
  if (route.page === "" || route.page === "projects") return applicationsPage();
  if (route.page === "backups") return backupsPage();
  if (route.page === "settings") return settingsPage();
  if (route.page === "overview") return overviewPage();
  if (route.page === "workloads") return workloadsPage();
  if (route.page === "apply") return applyPage();
  const { value: kind, error } = useKind(route.page);
  if (!kind) return error ? failure(error) : loading();
  return route.name ? detailPage(kind, route) : listPage(kind);
}

addEventListener("keydown", (event) => {
  const isTyping = event.target instanceof Element && event.target.matches("input, textarea, select");
  const search = document.querySelector("input[type=search]");
  if (event.key !== "/" || isTyping || !(search instanceof HTMLElement)) return;
  event.preventDefault();
  search.focus();
});

// The link of `quorate dashboard` opens in a new tab, while this one has the unsaved text.
onSignInElsewhere(() => {
  if (session.isRefused) enter().catch(() => location.reload());
});

applyTheme();
await authenticate();
startNavigation();
mount(/** @type {Element} */ (document.getElementById("app")), () => {
  guardKeptText();
  return user && !session.isRefused ? shell(user, page) : signInPage(signInError, Boolean(user), enter);
});
