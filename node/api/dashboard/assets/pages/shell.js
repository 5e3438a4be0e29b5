// @ts-check
// The frame around every page: navigation, namespace, connection state and user.

import { mayApply } from "../api/access.js";
import { signOut } from "../api/client.js";
import { useHealth } from "../api/health.js";
import { useObjects } from "../api/informer.js";
import { KINDS } from "../api/kinds.js";
import { overlays } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { icon } from "../ui/icons.js";
import { confirmUnloading } from "../ui/navigation.js";
import { currentRoute, selectNamespace, selectedNamespace } from "../ui/router.js";
import { use } from "../ui/runtime.js";
import { badge, dropdown, empty } from "../ui/widgets.js";
import { KUBERNETES_SECTIONS, MAIN_SECTIONS, sectionOf } from "./sections.js";

/** @import { Health } from "../api/health.js" */
/** @import { Section } from "./sections.js" */

/** Applies the chosen theme. Without a choice, the system's preference applies. */
export function applyTheme() {
  document.documentElement.style.colorScheme = localStorage.getItem("theme") ?? "";
}

function toggleTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const next = (localStorage.getItem("theme") ?? system) === "dark" ? "light" : "dark";
  if (next === system) localStorage.removeItem("theme");
  else localStorage.setItem("theme", next);
  applyTheme();
}

/** @param {string} user */
function namespacePicker(user) {
  const { items, error } = useObjects(KINDS.namespaces);
  if (error?.code === 403) {
    const own = /^system:serviceaccount:([^:]+)/.exec(user)?.[1];
    const typed = use("typed namespace", () => {
      if (own && !selectedNamespace()) selectNamespace(own);
      return { text: selectedNamespace() };
    });
    return h("input.namespace", {
      "aria-label": "Namespace", placeholder: "Namespace", value: typed.text,
      oninput: (/** @type {any} */ event) => (typed.text = event.target.value),
      onchange: () => selectNamespace(typed.text.trim()),
    });
  }
  const names = new Set([...items.map((namespace) => namespace.metadata.name), selectedNamespace()].filter(Boolean));
  return dropdown("Namespace", [["", "All namespaces"], ...[...names].map((name) => [name])], selectedNamespace(), selectNamespace);
}

/** @param {Health} health */
function connection({ state, cluster }) {
  if (state === "live") return badge({ tone: "ok", label: cluster ? `Live from ${cluster.answered}` : "Live" });
  if (state === "connecting") return badge({ tone: "idle", label: "Connecting" });
  return badge({ tone: "bad", label: state === "offline" ? "Disconnected" : "No quorum" });
}

/** @param {Health} health */
function banner({ state, cause }) {
  if (state !== "no-quorum" && state !== "offline") return null;
  const title = state === "offline" ? "Disconnected: showing stale data" : "No quorum: showing stale data";
  const effect = state === "offline" ? "Reconnecting." : "Changes fail until a majority of the voters is back. Running pods keep running.";
  return h("div.banner", { role: "alert" }, icon("alert"), h("div", null, h("strong", null, title), " ", effect, cause && h("p", null, cause)));
}

/**
 * Renders a page. If an object has a shape that the page does not expect, the navigation still works.
 * @param {() => import("../ui/dom.js").Child} page
 */
function guarded(page) {
  try {
    return page();
  } catch (error) {
    reportError(error);
    return h("section.card", null, empty("Failed to display this page", String(error)));
  }
}

/** @param {Section | undefined} current @param {() => void} onclick Called when a link is followed. */
function navigation(current, onclick) {
  const isInKubernetes = KUBERNETES_SECTIONS.some((section) => section === current);
  const group = use(`kubernetes group ${isInKubernetes}`, () => ({ isOpen: isInKubernetes }));
  const link = (/** @type {Section} */ section) =>
    h("a", { key: section.title, href: `#/${section.pages[0]}`, "aria-current": section === current && "page", onclick }, icon(section.icon), section.title);
  return h("nav", { "aria-label": "Main" },
    MAIN_SECTIONS.map(link),
    h("button.group", { type: "button", "aria-expanded": String(group.isOpen), onclick: () => (group.isOpen = !group.isOpen) }, icon("chevron"), "Kubernetes"),
    group.isOpen && KUBERNETES_SECTIONS.map(link));
}

/** @param {string} user @param {() => import("../ui/dom.js").Child} page */
export function shell(user, page) {
  const route = currentRoute();
  const section = sectionOf(route.page);
  const health = useHealth();
  const path = `${route.page}/${route.namespace}/${route.name}/${route.service}`;
  const state = use(`shell ${path}`, () => ({ isMenuOpen: false, isEntered: false }));
  const title = `${route.service || route.name || section?.title || "Dashboard"} · Quorate`;
  if (document.title !== title) document.title = title;

  // Moving the focus announces the new page, and lets Tab skip the navigation.
  const enter = (/** @type {HTMLElement} */ main) => {
    if (state.isEntered) return;
    state.isEntered = true;
    main.focus({ preventScroll: true });
    scrollTo(0, 0);
  };
  const toggleMenu = () => (state.isMenuOpen = !state.isMenuOpen);
  /** @param {Parameters<typeof icon>[0]} name @param {string} label @param {() => unknown} onclick */
  const iconButton = (name, label, onclick) => h("button.icon-button", { key: name, class: name, type: "button", title: label, "aria-label": label, onclick }, icon(name));
  return [
    h("aside.sidebar", { class: state.isMenuOpen && "open" },
      h("a.brand", { href: "#/" }, h("img", { src: "icon.svg", alt: "" }), "Quorate"),
      navigation(section, () => (state.isMenuOpen = false)),
      h("footer", null,
        h("span.user", { title: user }, user.replace(/^system:serviceaccount:/, "")),
        iconButton("theme", "Switch between light and dark", toggleTheme),
        iconButton("exit", "Sign out", () => confirmUnloading(signOut)))),
    state.isMenuOpen && h("div.scrim", { onclick: toggleMenu }),
    h("div.content", null,
      h("header.topbar", null,
        iconButton("menu", "Menu", toggleMenu),
        namespacePicker(user),
        h("div.connection", null, health.cluster?.simulated && h("span.chip", null, "Simulated pods"), connection(health)),
        mayApply(selectedNamespace()) && h("a.button", { href: "#/apply", "aria-label": "Apply YAML" }, icon("plus"), h("span.minor", null, "Apply YAML"))),
      banner(health),
      h("main", { key: path, tabindex: "-1", ref: enter }, guarded(page))),
    overlays(),
  ];
}
