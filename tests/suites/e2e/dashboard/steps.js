// The steps of the browser test, which run inside the page. They use the objects of `objects.yaml`.

const TIMEOUT = 60_000;
const NODES = ["n1", "n2", "n3"];

const all = (selector) => [...document.querySelectorAll(selector)];
const text = (selector = "body") => all(selector).map((element) => element.textContent).join("\n");

function assert(condition, description) {
  if (!condition) throw new Error(`expected ${description}; the page ${location.hash} shows:\n${document.body.innerText.slice(0, 3000)}`);
}

function assertEqual(actual, expected) {
  const [left, right] = [actual, expected].map((value) => JSON.stringify(value));
  if (left !== right) throw new Error(`expected ${right}, got ${left}`);
}

async function until(description, check) {
  for (const deadline = Date.now() + TIMEOUT; ; await new Promise((resolve) => setTimeout(resolve, 50))) {
    const found = check();
    if (found) return found;
    assert(Date.now() < deadline, description);
  }
}

const see = (expected, selector = "main") => until(`“${expected}” in ${selector}`, () => text(selector).includes(expected));
const rendered = () => new Promise((resolve) => requestAnimationFrame(() => requestAnimationFrame(resolve)));

async function go(route) {
  if (location.hash === `#/${route}`) return;
  const hasChanged = new Promise((resolve) => addEventListener("hashchange", resolve, { once: true }));
  location.hash = `#/${route}`;
  await hasChanged;
  await rendered();
}

async function click(label, scope = "main") {
  const find = () => all(`${scope} :is(a, button)`).find((element) => element.textContent === label && !element.disabled);
  const control = await until(`a control “${label}” in ${scope}`, find);
  if (control.hash) return go(control.hash.slice(2));
  control.click();
  await rendered();
}

async function fill(selector, change) {
  const input = await until(selector, () => document.querySelector(selector));
  input.value = typeof change === "string" ? change : change(input.value);
  input.dispatchEvent(new Event("input"));
  await rendered();
}

/** Chooses an action and confirms it. */
async function act(label) {
  await click(label);
  await click(label, "dialog");
}

const controls = (scope = "main") => all(`${scope} :is(a, button)`).map((element) => element.textContent);
const visibleText = (selector) => all(selector).map((element) => element.innerText).join("\n");
const dialogIsClosed = () => until("the dialog to close", () => !all("dialog").length);

/** Waits until one of `nodes` serves the page, and returns it. */
function servingNode(nodes) {
  return until(`a live connection to one of ${nodes}`, () => nodes.find((node) => text(".connection").includes(`Live from ${node}`)));
}

/** Declines to leave, and waits until the address is that of `route` again. */
async function stayOn(route) {
  await click("Cancel", "dialog");
  await dialogIsClosed();
  await until(`the address to return to ${route}`, () => location.hash === `#/${route}`);
  await rendered();
}

/** Returns whether the browser would ask before it closes or reloads the page. */
function asksBeforeUnload() {
  const event = new Event("beforeunload", { cancelable: true });
  dispatchEvent(event);
  return event.defaultPrevented;
}

async function api(path, options) {
  const { json } = await import("/dashboard/api/client.js");
  return json(path, options);
}

const assertFitsScreen = () => assert(document.documentElement.scrollWidth <= 390, "the page to fit the screen");

/** Its service prints 3,000 lines. */
const COMPOSE_FILE = `name: pasted
services:
  counter:
    image: shop/hello:1
    restart: always
    stop_grace_period: 1s
    environment: {DAEMON_PATH: "\${PATH}"}
    entrypoint: [sh, -c, 'i=0; while [ $$i -lt 3000 ]; do i=$$((i + 1)); echo "line $$i."; done; sleep 3600']
`;

const card = (name) => all(".node").find((node) => node.querySelector(".name").textContent === name);
const readyTiles = (node = document) => node.querySelectorAll(".tile.ok").length;

/** Returns the text of a terminal of 3 rows and 6 columns, after some output that arrives in single characters. */
async function emulate(output) {
  const [{ Screen }, { Parser }] = await Promise.all(["screen", "parser"].map((name) => import(`/dashboard/terminal/${name}.js`)));
  const screen = new Screen(3, 6);
  const parser = new Parser(screen, (reply) => parser.write(reply.slice(2)));
  for (const character of output) parser.write(character);
  return [...screen.scrollback, ...screen.rows].map(({ cells }) => cells.map((cell) => cell.text).join("").trimEnd()).join("|");
}

const steps = {
  async navigation() {
    await see("Applications", "h1");
    assertEqual(controls(".sidebar nav"), ["Applications", "Machines", "Backups", "Settings", "Kubernetes"]);
    await click("Kubernetes", "nav");
    await click("Overview", "nav");
    await see("Overview", "h1");
  },

  async overview() {
    // Later steps expect all namespaces, whichever one the link selects.
    const namespaces = await until("the namespace selector", () => document.querySelector(".topbar select"));
    namespaces.value = "";
    namespaces.dispatchEvent(new Event("change"));
    await until("three nodes with three ready pods", () => NODES.every(card) && readyTiles() === 3);
    assert(!location.href.includes("code="), "the code to leave the address bar");
    await see("Survives 1 failure", ".stat");
    assertEqual(text(".role").split("\n").sort(), ["leader", "voter", "voter"]);
    await see("default/too-large", ".problem");
    await see("cpu", ".problem .cause");
    await see("quorate explain why pod/too-large", ".problem .hint code");
    const { problems } = await api("/dashboard/problems");
    assert(problems.some(({ object, reason }) => object.name === "too-large" && text(".problem .badge").includes(reason)), "the node's list of problems");
    all(".problem").find((problem) => problem.textContent.includes("too-large")).querySelector(".why").click();
    await see("cpu", ".explanation");
    assert(performance.getEntriesByType("resource").every(({ name }) => name.startsWith(location.origin)), "no foreign resources");
    // A navigation sends the cookie alone, so the session cannot open a pod's page.
    assertEqual((await fetch("/api/v1/namespaces/default/services/web/proxy/")).status, 401);
  },

  async lists() {
    for (const [route, name, detail] of [
      ["nodes", "n2", "Allocatable"],
      ["workloads", "web", "Current"],
      ["pods", "too-large", "Unschedulable"],
      ["services", "web", "80/TCP"],
      ["ingresses", "web", "http://web.test/"],
      ["persistentvolumeclaims", "data", "1Mi"],
      ["customresourcedefinitions", "Widget", "teal"],
    ]) {
      await go(route);
      await click(name);
      await see(detail);
    }
    const { MAIN_SECTIONS, KUBERNETES_SECTIONS } = await import("/dashboard/pages/sections.js");
    for (const { pages } of [...MAIN_SECTIONS, ...KUBERNETES_SECTIONS]) {
      for (const page of pages) {
        await go(page);
        await until("the page to load", () => !all(".loading").length);
        assert(!all(".failure").length, "no error");
      }
    }
    await go("events");
    await see("Scheduled");
    assert(visibleText("th").includes("Namespace"), "the namespaces of events");
    await go("pods");
    await fill("input[type=search]", "app=web running");
    await until("three matches", () => all("tbody tr").length === 3);
    await fill("input[type=search]", "");
    await go("pods/default/absent");
    await see("does not exist");
  },

  async hostileText() {
    for (const [route, expected] of [["deployments/default/web", "<img src=x"], ["configmaps/default/settings", "<script>"]]) {
      await go(route);
      await see(expected);
      assert(!all("main img, main script").length, "no markup from objects");
    }
  },

  async secrets() {
    const isShown = () => /hunter2|aHVudGVyMg/.test(text());
    await go("secrets/default/login");
    await see("password");
    assert(!isShown(), "a hidden value");
    await click("Reveal");
    await see("hunter2");
    await click("YAML");
    await see("password:");
    assert(!isShown(), "a hidden value in the manifest");
    await click("Reveal values");
    await see("aHVudGVyMg");
  },

  async logs() {
    await go("deployments/default/web/logs");
    await until("lines of three pods", () => new Set(text(".source").split("\n")).size === 3);
    const before = new Set(all(".line"));
    await until("new lines", () => all(".line").filter((line) => !before.has(line)).length >= 3);
    const bySource = Map.groupBy(all(".line"), (line) => line.querySelector(".source").textContent);
    for (const lines of bySource.values()) {
      const texts = lines.map((line) => line.querySelector(".text").textContent);
      const first = Number(texts[0].split(" ")[1]);
      assertEqual(texts, texts.map((_, index) => `<b>tick</b> ${first + index}`));
    }
  },

  async nodeDisks() {
    await go("overview");
    await until("the disk of each node", () => all(".gauge").filter((gauge) => /^Disk used[\d.]+ [KMGT]iB$/.test(gauge.textContent)).length === 3);
    await go("nodes");
    await see("Disk used", "th");
    await see("iB free", "td");
    await until("a percentage for each node", () => all("td .ratio").filter((ratio) => /^\d+%$/.test(ratio.textContent)).length === 3);
    await click("n2");
    await until("the disks of n2", () => /iB of [\d.]+ [MGT]iB used, [\d.]+ [MGT]iB free/.test(text(".disks")));
  },

  async namespaceAsProject() {
    await go("projects");
    await click("default");
    await see("http://web.test/", "td a");
    await see("1Mi");
    await until("a restart of the workloads", () => controls().includes("Restart"));
    assert(!controls().includes("Stop"), "no action that needs a Compose project");
  },

  async podsOnPhone() {
    for (const route of ["workloads", "services", "pods"]) {
      await go(route);
      await until(`namespaces in ${route}`, () => visibleText("td.name").includes("default"));
      assertFitsScreen();
    }
  },

  async eventsOnPhone() {
    await go("events");
    await until("the namespace and the object of an event", () => /default.*pod\/web-/.test(visibleText("td.wrap")));
    assert(visibleText("td.wrap").includes("Scheduled"), "the reason below the message");
    assert(document.querySelector("td.wrap").offsetWidth > 250, "most of the width for the message");
    assertFitsScreen();
  },

  async overviewOnPhone() {
    await go("overview");
    await see("default/too-large", ".problem");
    assert(document.querySelector(".topbar select").offsetWidth > 100, "a readable namespace selector");
    assert(all(".stat .detail").every((detail) => detail.scrollWidth <= detail.clientWidth), "no figure to be cut off");
    assertFitsScreen();
  },

  async actions() {
    await go("deployments/default/web");
    await click("Scale");
    await fill("dialog input", "2");
    await click("Scale", "dialog");
    await see("Ready2 of 2");
    await act("Restart");
    await act("Roll back");
    await see("rolled back", ".notice");
    await until("revision 3", () => all("tr").some((row) => row.cells[0].textContent === "3" && row.textContent.includes("Current")));

    await go("pods/default/too-large");
    await act("Delete");
    await until("the list without the pod", () => location.hash === "#/pods" && text("tbody").includes("web") && !text("tbody").includes("too-large"));

    await go("nodes/-/n3");
    await act("Cordon");
    await see("Cordoned", "h1");
    await act("Drain");
    await see("node/n3 drained", "dialog");
    await click("Close", "dialog");
    await see("No pods");
    await act("Uncordon");
    await see("Ready", "h1");

    await go("nodes");
    await click("Add a machine");
    await click("Create a join token", "dialog");
    await until("a join command", () => /^sudo quorate join --service \S{40,}$/.test(text(".join")));
    await click("Close", "dialog");
  },

  async editor() {
    for (const route of ["deployments/default/web", "widgets.example.test/default/first", "configmaps/default/settings"]) {
      await go(`${route}/yaml`);
      await click("Edit");
      await click("Review changes");
      await see("No changes");
    }
    await click("Back to the editor");
    await fill("textarea", (yaml) => yaml.replace("  greeting: hello", "  greeting: goodbye"));
    await click("Review changes");
    await see("+  greeting: goodbye", ".added");
    await click("Apply");
    await see("  greeting: goodbye", ".numbered");

    await go("apply");
    await fill("textarea", "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: pasted}\ndatta: {}\n");
    await click("Review changes");
    await see("editor:4", ".failure");
    await click("Back to the editor");
    await fill("textarea", (yaml) => yaml.replace("datta", "data"));
    await click("Review changes");
    await click("Apply");
    await see("configmap/pasted created");
  },

  async unsavedEdit() {
    const route = "configmaps/default/settings/yaml";
    const isEditKept = () => document.querySelector("textarea")?.value.includes("greeting: unsaved");
    await go(route);
    await click("Edit");
    assert(!asksBeforeUnload(), "no question before anything is changed");
    await fill("textarea", (yaml) => yaml.replace("  greeting: goodbye", "  greeting: unsaved"));
    assert(asksBeforeUnload(), "a question before a reload");

    for (const leave of [() => click("Summary"), () => click("Pods", "nav"), () => history.back(), () => click("Cancel")]) {
      await leave();
      await see("Discard your changes?", "dialog");
      await stayOn(route);
      assert(isEditKept(), "the edit to be kept");
    }
    await click("Summary");
    await click("Discard", "dialog");
    await see("Details");
    assert(!asksBeforeUnload(), "no question after the edit is discarded");

    await go("apply");
    await fill("textarea", "greeting: unsaved");
    await go("pods");
    assert(!all("dialog").length && asksBeforeUnload(), "pasted text to be protected only against a reload");
    await go("apply");
    assert(isEditKept(), "the pasted text to be kept");
    await fill("textarea", "");
  },

  async editOutlivesSession() {
    await go("configmaps/default/settings/yaml");
    await click("Edit");
    await fill("textarea", (yaml) => `${yaml}# unsaved\n`);

    const key = localStorage.getItem("session");
    localStorage.setItem("session", "AAAA");
    assertEqual(await api("/api/v1/namespaces").catch((error) => error.code), 401);
    await see("Your session has ended");
    await until("a question before a reload", asksBeforeUnload);
    assert(!all("textarea").length, "the edit to be hidden without a session");

    // A sign-in in another tab has these effects.
    localStorage.setItem("session", key);
    dispatchEvent(new StorageEvent("storage", { key: "session", newValue: key }));
    await until("the edit to return", () => document.querySelector("textarea")?.value.includes("# unsaved"));
    await click("Summary");
    await click("Discard", "dialog");
    await see("Details");
    await until("no question after the edit is discarded", () => !asksBeforeUnload());
  },

  async editOfDeletedObject() {
    await go("configmaps/default/pasted/yaml");
    await click("Edit");
    await fill("textarea", (yaml) => `${yaml}# unsaved\n`);
    await api("/api/v1/namespaces/default/configmaps/pasted", { method: "DELETE" });
    await see("Deleted", "h1");
    assert(document.querySelector("textarea").value.includes("# unsaved"), "the edit to be kept");
    await go("apply");
    await see("Discard your changes?", "dialog");
  },

  async reviewCompose() {
    await click("Discard", "dialog");
    await see("Apply YAML", "h1");
    for (const [file, error] of [
      ["services: {web: {image: 'shop/hello:1'}}", "is not part of project default"],
      ["services: {app: {image: 'shop/hello:1', env_file: settings.env}}", "a pasted file has no files beside it"],
    ]) {
      await fill("textarea", file);
      await click("Review changes");
      await see(error, ".failure");
      await click("Back to the editor");
    }
    await fill("textarea", COMPOSE_FILE);
    await click("Review changes");
    await see("+kind: Deployment", ".added");
    await see("editor:7: the variable `PATH` is not set", ".warnings");
    assert(!all(".failure").length, "no error for the namespace that does not exist yet");
  },

  async applyCompose() {
    await click("Apply");
    await see("namespace/pasted created");
    await see("deployment.apps/counter created");
    await click("Back to the editor");
    await click("Review changes");
    await see("No changes");
  },

  async olderLogLines() {
    // A tail that is read while the container still prints would be longer.
    await go("deployments/pasted/counter/logs");
    await see("line 3000.", ".log");
    await click("Summary");
    await click("Logs");
    await until("the last 500 lines", () => all(".line").length === 500);

    const log = document.querySelector(".log");
    const topOf = (expected) => all(".line").find((line) => line.textContent.endsWith(expected)).getBoundingClientRect().top;
    log.scrollTop = 0;
    await see("Resume following");
    const before = topOf("line 2501.");
    for (const length of [1000, 2000, 3000]) {
      await click("Load older lines");
      await until(`${length} lines`, () => all(".line").length === length);
      if (length < 3000) assert(Math.abs(topOf("line 2501.") - before) < 2, "the lines on screen to stay in place");
    }
    assertEqual(all(".text").map((line) => line.textContent), Array.from({ length: 3000 }, (_, index) => `line ${index + 1}.`));
    await until("the start of the log", () => !all(".older").length);
  },

  async searchLog() {
    await click("Summary");
    await click("Logs");
    await until("the last 500 lines", () => all(".line").length === 500);
    await fill("input[type=search]", "LINE 7.");
    await see("1 matching line in the whole log", ".console footer");
    assertEqual(text(".text"), "line 7.");
    // These matches are partly on the page already.
    await fill("input[type=search]", "00.");
    await see("30 matching lines in the whole log", ".console footer");
  },

  async downloadLog() {
    await click("Download");
  },

  async deleteComposeProject() {
    await go("namespaces/-/pasted");
    await act("Delete");
    await until("the list without the namespace", () => location.hash === "#/namespaces" && text("tbody").includes("default") && !text("tbody").includes("pasted"));
  },

  async openTerminal() {
    for (const [output, expected] of [
      ["abcdefg\r\nh\r\ni", "abcdef|g|h|i"],
      ["abcdef\r\ng", "abcdef|g|"],
      ["abcd\x1b[1;2H\x1b[2P\x1b[@", "a d||"],
      ["a\r\nb\r\nc\x1b[2;3r\x1b[3H\nd", "a|c|d"],
      ["a\r\nb\x1b[H\x1b[L\x1b[3H\x1b[1J", "||"],
      ["a\x1b[?1049hfull\x1b[?1049lb", "ab||"],
      ["\x1b]0;title\x07\x1b[38;5;1m日本e\u0301x!", "日本e\u0301x|!|"],
      ["\x1b(0lqk\x1b(Bq\r\n\x1b[6n", "┌─┐q|2;1R|"],
      ["a\x1b[99999999999@\x1b[99999999999;99999999999Hz", "a||     z"],
    ]) {
      assertEqual(await emulate(output), expected);
    }
    await go("deployments/default/web");
    await until("only the current pods", () => all("td .badge").filter((badge) => /Running|Terminating|Starting/.test(badge.textContent)).length === 2 && text().includes("Ready2 of 2"));
    await click("Terminal");
    await see("/ #", ".terminal");
  },

  async terminalOutput() {
    await until("a red 42", () => all(".terminal span").some((span) => span.textContent === "42" && span.style.color === "var(--ansi-1)"));
  },

  async leaveTerminal() {
    assert(asksBeforeUnload(), "a question before a reload");
    await click("Logs");
    await see("End the terminal?", "dialog");
    await stayOn("deployments/default/web/terminal");
    assert(all(".terminal span").some((span) => span.textContent === "42"), "the same terminal");
    await go("pods");
    await click("End the terminal", "dialog");
    await dialogIsClosed();
    await see("Pods", "h1");
  },

  async searchHasFocus() {
    assert(document.activeElement.type === "search", "the search box to have the focus");
  },

  async createViewerToken() {
    const body = { apiVersion: "authentication.k8s.io/v1", kind: "TokenRequest", spec: {} };
    const { token } = (await api("/api/v1/namespaces/default/serviceaccounts/viewer/token", { method: "POST", body })).status;
    return token;
  },

  async signInWithToken(token) {
    await fill("input[type=password]", "wrong");
    await click("Sign in");
    await see("not issued by this cluster");
    await fill("input[type=password]", token);
    await click("Sign in");
    await see("default:viewer", ".user");
    assert(!document.cookie && !JSON.stringify({ ...localStorage }).includes(token), "the token to be out of the page's reach");
    assertEqual((await fetch("/api/v1/namespaces/default/services/web/proxy/")).status, 401);
    await go("overview");
    await until("the pods of the namespace", () => readyTiles() === 2);
    await go("secrets");
    await see("You do not have permission");
    await go("deployments/default/web/logs");
    await see("tick");
    await click("Summary");
    // This tab appears with the verdicts on the user's permissions.
    await until("the tab of the logs", () => controls().includes("Logs"));
    await see("Current");
    const assertNoActions = () => {
      const actions = ["Scale", "Restart", "Back up", "Restore", "Move", "Roll back", "Delete", "Edit", "Terminal", "Apply YAML", "Add a machine"];
      assertEqual(controls("body").filter((label) => actions.includes(label)), []);
    };
    assertNoActions();
    await click("YAML");
    await see("replicas:");
    assertNoActions();
    await go("settings");
    await see("shown to administrators");
    await go("projects/-/default");
    await until("the tab of the logs", () => controls(".tabs").includes("Logs"));
    assertNoActions();

    const restart = { kind: "deployment", namespace: "default", name: "web" };
    const { command } = await import("/dashboard/api/client.js");
    const refusal = await command({ restart }).catch((error) => error.message);
    assert(refusal.includes("cannot patch"), "the node to refuse a hidden action");
    const explanation = await command({ explain: restart });
    assert(explanation.includes("web"), "an explanation for a user who may only view");
    await go("overview");
    await until("the pods of the namespace", () => readyTiles() === 2);
    assertNoActions();
  },

  async beforeHostLoss() {
    await go("deployments/default/web");
    await click("Scale");
    await fill("dialog input", "4");
    await click("Scale", "dialog");
    await see("Scaled web", ".notice");
    await go("overview");
    const serving = await servingNode(NODES);
    await until(`four pods, some of them on ${serving}`, () => readyTiles() === 4 && readyTiles(card(serving)) > 0);
    await until("the usage of n1", () => /Memory[\d.]+ .iB/.test(card("n1").querySelector(".gauges").textContent));
    return serving;
  },

  async afterHostLoss(lost) {
    const survivors = NODES.filter((node) => node !== lost);
    await until(`${lost} to be unreachable`, () => card(lost).textContent.includes("Unreachable"));
    await see(`Node ${lost}`, ".problem");
    await see("Survives no failure", ".stat");
    await until("four ready pods on the other nodes", () => readyTiles(card(survivors[0])) + readyTiles(card(survivors[1])) === 4);
    await until("no problem of the workload, which has recovered", () => !/(Deployment|Pod) default\/web/.test(text(".problem .subject")));
    await go(`nodes/-/${survivors[1]}`);
    await until("four charts", () => all(".chart").length === 4);
    await go("overview");
    return servingNode(survivors);
  },

  async afterQuorumLoss(lost) {
    await see("No quorum: showing stale data", ".banner");
    await until(`the pods of ${lost} to be unreachable`, () => card(lost).textContent.includes("Unreachable") && /Unreachable/.test(all(".stat").at(-1).textContent));
    await until("no claim that anything is ready", () => !text().includes("All ready") && !text().includes("No problems") && readyTiles() === 0);
    await see("last seen ready", ".stat");
  },

  async listsWithoutQuorum() {
    await go("configmaps");
    await see("settings");
    await go("workloads");
    await see("web", "tbody");
    assert(!all("tbody .badge.ok").length, "no workload to be shown as ready");
    await go("pods");
    await see("Unreachable", "tbody");
    assert(!all("tbody .badge.ok").length, "no pod to be shown as running");
    assert(!all("tbody tr").some((row) => /Unreachable.*1\/1/.test(row.textContent)), "no ready containers in unreachable pods");
  },
};
