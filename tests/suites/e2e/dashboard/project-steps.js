// The steps on the projects of `project.yaml` and `standby.yaml`. They follow `steps.js`, and use its functions.

const PROJECT_PAGE = "projects/notes/notes";
const CLAIM = "notes-and-their-attachments";

const cardOf = (title) => all(".card").find((found) => found.querySelector("h2")?.textContent === title);

/** Returns the texts of the cells of the first row that starts with `name`, in the card that has `title`. */
function cells(title, name) {
  const row = [...(cardOf(title)?.querySelectorAll("tbody tr") ?? [])].find((found) => found.cells[0].textContent.startsWith(name));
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
    await go("backups");
    await click("Set up backups");
    await fill("dialog [name=location]", location);
    await fill("dialog [name=password]", "correct horse battery");
    assert(all("dialog button:disabled").some((button) => button.textContent === "Start backups"), "no start without a recovery file");
    await click("Save the recovery file", "dialog");
    await click("Start backups", "dialog");
    await see("every 24h", "dialog");
    await click("Close", "dialog");
    await see(location, ".facts");
    await until("the project's backup", () => cells("Applications", "notes").some((cell) => cell.endsWith(" ago")));
    await go("");
    await see(location, ".stats");
  },

  async projectList() {
    const namespaces = await until("the namespace selector", () => document.querySelector(".topbar select"));
    namespaces.value = "";
    namespaces.dispatchEvent(new Event("change"));
    await go("namespaces/-/notes");
    await until("a link to the project", () => all(`main a[href="#/${PROJECT_PAGE}"]`).length);
    await click("Applications", "nav");
    await until("a project that is ready, although its job does not run", () => /notes.*Ready/.test(text("tbody tr")));
  },

  async projectPage() {
    await click("notes");
    await hasHealth("web", "Healthy");
    await hasHealth("store", "Running");
    await until("a link to the published port", () => all("main a").some(({ href }) => /^http:\/\/10\.99\.0\.\d+:18080\/$/.test(href)));
    await until("the memory of a service", () => cells("Services", "web").some((cell) => /^[\d.]+ [KM]iB$/.test(cell)));
    await until("a volume with a node and no backup", () => cells("Data", CLAIM).includes("Never") && NODES.includes(cells("Data", CLAIM)[1]));
    assert(!/1Gi|compose-home/.test(text("main")), "no size and no volume that the file lacks");
    await until("the actions on a running project", () => controls().includes("Stop") && !controls().includes("Start"));
    const [number, , images] = [...cardOf("Releases").querySelectorAll("td")].map((cell) => cell.offsetWidth);
    assert(images > 3 * number, "the width of the releases for their images");
    assertTablesFit();
  },

  async projectJobs() {
    await until("the job's next run", () => cells("Jobs", "cleanup")[3]?.startsWith("in "));
    assertEqual(cells("Jobs", "cleanup")[1], "0 3 1 1 * Europe/Berlin");
    assertEqual(cells("Services", "cleanup"), []);
  },

  async servicePage() {
    await click("store");
    assertEqual(text("nav[aria-label=Main] [aria-current]"), "Applications");
    await see("shop/hello:1", ".facts");
    await click("Logs", ".tabs");
    await see("store is up", ".log");
    assertEqual(location.hash, `#/${PROJECT_PAGE}/services/store/logs`);
    await click("notes", ".crumbs");
  },

  async projectEditor() {
    await click("Edit", ".tabs");
    const { value } = await until("the Compose file", () => document.querySelector("textarea"));
    assertEqual(document.querySelector(".gutter").textContent.split("\n").at(-1), String(value.split("\n").length));
  },

  async projectTraffic(requests) {
    await go(PROJECT_PAGE);
    await until(`at least ${requests} requests`, () => Number(document.querySelector(".traffic strong")?.textContent) >= requests);
    assertEqual(all(".traffic .chart").length, 3);
    assert(text(".traffic .marks"), "the mark of a release");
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
    await until("Start as the first action", () => controls(".page-header .tools")[0] === "Start" && !controls().includes("Stop"));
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
    assert(!all("dialog select[aria-label=Machine]").length, "no choice of a machine while the data has one");
  },

  async restoreProject() {
    await complete("Restore");
    await hasSucceeded("Restore");
    await hasHealth("store", "Running");
  },

  async moveProject() {
    await click("Move");
    assert(document.querySelector("dialog [type=submit]").disabled, "no move without a node");
    const node = await choose("Machine");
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
    await until("the space that the volume uses", () => /\d [KM]?i?B/.test(cardOf("Data")?.innerText));
    assertFitsScreen();
    assertTablesFit();
  },

  /** Returns the machine that has the data. */
  async beforeOutage() {
    await go(PROJECT_PAGE);
    await until("the end of the backups", () => cardOf("Operations")?.querySelector(".badge.busy") === null);
    return until("the machine with the data", () => cells("Data", CLAIM)[1]);
  },

  async offerRestore(lost) {
    await go("");
    await see(`notes cannot reach its data on ${lost}`, ".outage");
    await see("The last backup is from", ".outage");
    await until("the restore as the first action", () => text(".outage .primary") === "Restore from the backup");
    await click("Restore from the backup");
    const machines = await until("the other machines", () => document.querySelector("dialog select[aria-label=Machine]"));
    assertEqual([...machines.options].map(({ value }) => value).sort(), NODES.filter((node) => node !== lost));
    await see(" ago (", "dialog select[aria-label=Backup]");
  },

  async restoreElsewhere() {
    const node = document.querySelector("dialog select[aria-label=Machine]").value;
    await complete("Restore");
    await go(PROJECT_PAGE);
    await until(`the data on ${node}`, () => cells("Data", CLAIM).includes(node) && !all(".outage").length);
    await hasHealth("store", "Running");
  },

  /** Returns the machine that has the data of `standby.yaml`. */
  async beforeFailover() {
    await go("projects/shop/shop");
    await until("the age of the standby's copy", () => /Age of the copy\d+s/.test(cardOf("Standby")?.textContent));
    return until("the machine with the data", () => cells("Data", "database")[1]);
  },

  async failOver(lost) {
    await see(`shop cannot reach its data on ${lost}`, ".outage");
    await go("backups");
    await until("the failover on the page of backups", () => controls().includes("Fail over"));
    await click("Restore");
    await see("Fail over to keep it", "dialog");
    await click("Cancel", "dialog");
    await go("projects/shop/shop");
    const [label, standby] = await until("the failover as the first action", () => /^Fail over to (.+)$/.exec(text(".outage .primary")));
    await click(label);
    await see(" ago (", "dialog");
    await complete("Fail over");
    await until(`the data on ${standby}`, () => cells("Data", "database").includes(standby) && !all(".outage").length);
    await hasHealth("db", "Running");
  },

  async reviewUnknownImage() {
    await go("apply");
    await fill("textarea", "name: unknown\nservices: {db: {image: 'absent.invalid/db:1'}}");
    await click("Review changes");
    await see("service db may lose data whenever its pod is replaced", ".warnings");
  },
});
