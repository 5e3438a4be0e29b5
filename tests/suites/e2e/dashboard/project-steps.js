// The steps on the project of `project.yaml`. They follow `steps.js`, and use its functions.

const PROJECT_PAGE = "projects/notes/notes";
const CLAIM = "notes-and-their-attachments";

/** Returns the texts of the cells of the first row that starts with `name`, in the card that has `title`. */
function cells(title, name) {
  const section = all(".card").find((found) => found.querySelector("h2")?.textContent === title);
  const row = [...(section?.querySelectorAll("tbody tr") ?? [])].find((found) => found.cells[0].textContent.startsWith(name));
  return [...(row?.cells ?? [])].map((cell) => cell.textContent);
}

const hasHealth = (service, health) => until(`${service} to be ${health}`, () => cells("Services", service)[1]?.startsWith(health));
const hasSucceeded = (action) => until(`${action} to succeed`, () => cells("Operations", action).includes("Succeeded"));
const assertTablesFit = () => assert(all(".table").every((table) => table.scrollWidth <= table.clientWidth), "no column to be cut off");

/** Confirms the open dialog, and closes it once its command has succeeded. */
async function complete(label) {
  await click(label, "dialog");
  await until(`“${label}” to end`, () => all("dialog .failure").length || !all("dialog [type=submit]").length);
  assert(!all("dialog .failure").length, `no error, but got ${text("dialog .failure")}`);
  await click("Close", "dialog");
  await dialogIsClosed();
}

/** Selects the first option after the default in the dialog's dropdown, and returns its value. */
async function choose(label) {
  const select = await until(`options for ${label}`, () => all(`dialog select[aria-label=${label}]`).find(({ options }) => options.length > 1));
  select.selectedIndex = 1;
  select.dispatchEvent(new Event("change"));
  await rendered();
  return select.value;
}

Object.assign(steps, {
  async setUpBackups(location) {
    await go("");
    await click("Set up backups");
    await fill("dialog [name=location]", location);
    await fill("dialog [name=password]", "correct horse battery");
    assert(all("dialog button:disabled").some((button) => button.textContent === "Start backups"), "no start without a recovery file");
    await click("Save the recovery file", "dialog");
    await click("Start backups", "dialog");
    await see("every 24h", "dialog");
    await click("Close", "dialog");
    await see(location, ".stats");
  },

  async setUpAlerts() {
    await click("Set up alerts");
    await fill("dialog [name=url]", "http://10.99.0.254:9/topic");
    await click("Save and send a test", "dialog");
    await see("Receiver ntfy is set", "dialog");
    await click(controls("dialog").includes("Close") ? "Close" : "Cancel", "dialog");
  },

  async projectList() {
    const namespaces = await until("the namespace selector", () => document.querySelector(".topbar select"));
    namespaces.value = "";
    namespaces.dispatchEvent(new Event("change"));
    await go("namespaces/-/notes");
    await until("a link to the project", () => all(`main a[href="#/${PROJECT_PAGE}"]`).length);
    await click("Projects", "nav");
    await see("Compose project");
  },

  async projectPage() {
    await click("notes");
    await hasHealth("web", "Healthy");
    await hasHealth("store", "Running");
    await until("a link to the published port", () => all("main a").some(({ href }) => /^http:\/\/10\.99\.0\.\d+:18080\/$/.test(href)));
    await until("the memory of a service", () => cells("Services", "web").some((cell) => /^[\d.]+ [KM]iB$/.test(cell)));
    await until("a volume with a node and no backup", () => cells("Data", CLAIM).includes("Never") && NODES.includes(cells("Data", CLAIM)[2]));
    assertTablesFit();
  },

  async projectLogs() {
    await click("Logs", ".tabs");
    await see("store is up", ".log");
  },

  async placeholderPort() {
    assertEqual((await api("/api/v1/namespaces/notes/services/store")).spec.ports.map(({ port }) => port), [9]);
    for (const [route, expected] of [["services/notes/store", "All ports"], ["services", "8080/TCP"]]) {
      await go(route);
      await see(expected);
      assert(!all("td").some((cell) => cell.textContent === "9/TCP"), "no placeholder port");
    }
  },

  async stopProject() {
    await go(PROJECT_PAGE);
    await click("Stop");
    await complete("Stop");
    await Promise.all(["web", "store"].map((service) => hasHealth(service, "Exited")));
  },

  async restartProject() {
    await click("Start");
    await complete("Start");
    await hasHealth("web", "Healthy");
    const hasRun = async () => JSON.stringify((await api("/api/v1/namespaces/notes/pods")).items.map(({ status }) => status.containerStatuses?.[0].state));
    const before = await hasRun();
    await click("Restart");
    await complete("Restart");
    await hasHealth("web", "Healthy");
    assert(before !== (await hasRun()), "containers that have started again");
  },

  async backUpProject() {
    await click("Back up");
    await complete("Back up");
    await hasSucceeded("Backup");
    await until("the time of the backup", () => cells("Data", CLAIM).some((cell) => cell.endsWith(" ago")));
  },

  async confirmRestore() {
    await click("Restore");
    assertEqual(document.activeElement.textContent, "Cancel");
    await choose("Backup");
  },

  async restoreProject() {
    await complete("Restore");
    await hasSucceeded("Restore");
    await hasHealth("store", "Running");
  },

  async moveProject() {
    await click("Move");
    assert(document.querySelector("dialog [type=submit]").disabled, "no move without a node");
    const node = await choose("Node");
    await complete("Move");
    await hasSucceeded(`Move to ${node}`);
    await until(`the data and its service on ${node}`, () => cells("Data", CLAIM).includes(node) && cells("Services", "store").includes(node));
    assertTablesFit();
  },

  async volumeActions() {
    await click(CLAIM);
    await until("the actions on the volume", () => ["Back up", "Restore", "Move"].every((label) => controls().includes(label)));
    await click("Back up");
    await complete("Back up");
    await until("a backup after the move", () => /^Backup.*Succeeded/.test(text("tbody tr:first-child")));
  },

  async volumeList() {
    await go("persistentvolumeclaims");
    await until("the usage and the last backup", () => /iB.* ago/.test(text("tbody")));
    assertEqual(innerWidth, 1280);
    assertTablesFit();
  },

  async projectOnPhone() {
    await go(PROJECT_PAGE);
    await hasHealth("web", "Healthy");
    assertFitsScreen();
  },

  async reviewUnknownImage() {
    await go("apply");
    await fill("textarea", "name: unknown\nservices: {db: {image: 'absent.invalid/db:1'}}");
    await click("Review changes");
    await see("service db may lose data whenever its pod is replaced", ".warnings");
  },
});
