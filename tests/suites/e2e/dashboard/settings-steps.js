// The steps on the page of settings. They follow `project-steps.js`, and use its functions.

async function select(label, value) {
  const hasOption = ({ options }) => [...options].some((option) => option.value === value);
  const dropdown = await until(`the option ${value}`, () => all(`dialog select[aria-label="${label}"]`).find(hasOption));
  dropdown.value = value;
  dropdown.dispatchEvent(new Event("change"));
  await rendered();
}

Object.assign(steps, {
  async addReceiver() {
    await click("Settings", "nav");
    await see("No receivers");
    await click("Add a receiver");
    await fill("dialog [name=url]", "http://10.99.0.254:9/topic");
    await click("Save and send a test", "dialog");
    await see("Receiver ntfy is set", "dialog");
    await click(controls("dialog").includes("Close") ? "Close" : "Cancel", "dialog");
    await until("the receiver in the list", () => cells("Alerts", "ntfy")[1] === "ntfy");
    assert(!text().includes("/topic"), "no URL of a receiver");
  },

  async removeReceiver() {
    await click("Remove");
    await complete("Remove");
    await see("No receivers");
  },

  async setAddress(address) {
    await click("Change");
    await fill("dialog [name=address]", "--pool=10.99.0.200");
    await click("Save", "dialog");
    await see("cluster-address", "dialog .failure");
    await fill("dialog [name=address]", address);
    await complete("Save");
    await see(address, ".facts");
  },

  async addUser() {
    await click("Add a user");
    await fill("dialog [name=name]", "grace");
    assert(document.querySelector("dialog [type=submit]").disabled, "no user without a choice of namespace");
    await select("Namespace", "notes");
    await click("Add", "dialog");
    await see("grace.context", "dialog");
    assert(!text().includes("PRIVATE KEY"), "no key on the screen");
    await click("Close", "dialog");
    await until("the user in the list", () => cells("Users", "grace")[1] === "edit in notes");
  },

  async revokeUser() {
    all("tbody tr").find((row) => row.textContent.startsWith("grace")).querySelector("button").click();
    await complete("Revoke");
    await until("a revoked user", () => cells("Users", "grace")[2] === "Revoked");
  },
});
