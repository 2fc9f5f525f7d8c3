// The status page in headless Chromium, in front of real nodes.
//
//   node status_page.js FIRST_PORT KVCORE [FOLDER [SCENARIO...]]
//
// Uses 9 ports from FIRST_PORT on. With FOLDER, leaves screenshots there: light, dark, and at a phone's width.
// A state that would pass by itself, such as a load or a failover, is held until the page has shown it.
const assert = require("node:assert");
const { spawn } = require("node:child_process");
const { randomBytes } = require("node:crypto");
const { once } = require("node:events");
const fs = require("node:fs");
const http = require("node:http");
const os = require("node:os");
const path = require("node:path");
const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");
const { chromium } = require("playwright-core");

const [firstPort, kvcore, folder, ...chosen] = process.argv.slice(2);
const PATIENCE_MS = 90_000;
const DESK = { width: 1280, height: 900 };
const PHONE = { width: 360, height: 740 };
const HOSTILE = `<img/src=x/onerror=alert(1)>"'&amp;</td><script>alert(2)</script>`;

let browser;
// What the running scenario has started, as functions that end it.
const endings = [];
// Console errors (among them violations of the Content-Security-Policy), dialogs, and requests to other origins.
const faults = [];

async function until(what, condition) {
  const deadline = Date.now() + PATIENCE_MS;
  for (let last; !(await Promise.resolve().then(condition).catch((error) => void (last = error))); await sleep(100)) {
    assert(Date.now() < deadline, `waited in vain for ${await what()} ${last ?? ""}`);
  }
}

function connect(port, options = {}) {
  const client = new Redis({ port, host: "127.0.0.1", enableReadyCheck: false, maxRetriesPerRequest: 3, retryStrategy: () => 100, ...options });
  client.on("error", () => {});
  endings.push(() => client.disconnect());
  return client;
}

// Each node has three ports: for clients, for the page, and for its Sentinel or cluster bus.
const portOf = (number) => Number(firstPort) + 3 * number;

async function startNode(number, args, configuration = "") {
  const port = portOf(number);
  const dir = fs.mkdtempSync(path.join(os.tmpdir(), "kvcore-page-"));
  fs.writeFileSync(path.join(dir, "node.conf"), `bind 127.0.0.1\n${configuration}\n`);
  let child;
  const node = {
    port,
    url: `http://127.0.0.1:${port + 1}/`,
    client: connect(port),
    call: (line, ...more) => node.client.call(...line.split(" "), ...more),
    async start(more = []) {
      const all = ["node.conf", ...args, ...more, "--port", port, "--metrics-port", port + 1];
      child = spawn(path.resolve(kvcore), all.map(String), { cwd: dir, stdio: ["ignore", "ignore", "inherit"] });
      await until(() => `the node on port ${port}`, async () => (await node.client.info()) && (await fetch(`${node.url}healthz`)).ok);
    },
    signal: (name) => child.kill(name),
    async kill() {
      if (child.kill("SIGKILL")) await once(child, "exit");
    },
  };
  endings.push(() => node.kill().then(() => fs.rmSync(dir, { recursive: true })));
  await node.start();
  return node;
}

async function open(url, httpCredentials) {
  const context = await browser.newContext({ viewport: DESK, httpCredentials });
  endings.push(() => context.close());
  const page = await context.newPage();
  page.setDefaultTimeout(PATIENCE_MS);
  const view = { page, requests: 0, answers: [], mayLoseRequests: false };
  page.on("console", (message) => {
    const isExpected = view.mayLoseRequests && message.text().startsWith("Failed to load resource");
    if (["error", "warning"].includes(message.type()) && !isExpected) faults.push(message.text());
  });
  page.on("pageerror", (error) => faults.push(error.message));
  page.on("dialog", (dialog) => faults.push(`a dialog: ${dialog.message()}`) && dialog.dismiss());
  page.on("request", (request) => (request.url().startsWith(url) ? view.requests++ : faults.push(`a request for ${request.url()}`)));
  page.on("response", (response) => response.text().then((text) => view.answers.push(text), () => {}));
  view.text = (selector) => page.evaluate((selector) => document.querySelector(selector)?.innerText.replace(/\s+/g, " ") ?? "", selector);
  view.shows = (selector, pattern) =>
    until(async () => `${pattern} in ${selector}: ${await view.text("main")}`, async () => pattern.test(await view.text(selector)));
  view.updates = async (count) => {
    const wanted = view.answers.length + count;
    await until(() => "updates", () => view.answers.length >= wanted);
  };
  await page.goto(url);
  return view;
}

// Checks that the page fits a desk's and a phone's width, and takes the screenshots.
async function look({ page }, name) {
  for (const [variant, size, colorScheme] of [["phone", PHONE, "light"], ["dark", DESK, "dark"], ["light", DESK, "light"]]) {
    await page.setViewportSize(size);
    await page.emulateMedia({ colorScheme });
    const [excess, background, cut] = await page.evaluate(() => {
      const excess = ({ scrollWidth, clientWidth }) => scrollWidth - clientWidth;
      const cut = [...document.querySelectorAll(".scroll, td")].filter((element) => excess(element) > 1);
      return [excess(document.documentElement), getComputedStyle(document.body).backgroundColor, cut.map(({ innerText }) => innerText)];
    });
    if (size === PHONE) assert.deepEqual(cut, [], `${name}: a table hides some of its text`);
    assert.equal(excess, 0, `${name}, ${variant}: the page scrolls sideways`);
    assert.equal(Number(background.match(/\d+/)[0]) < 128, colorScheme === "dark", `${name}, ${variant}: ${background}`);
    // To hide the caret, Playwright would add a style, which the page forbids.
    if (folder) await page.screenshot({ path: path.join(folder, `${name}-${variant}.png`), fullPage: true, caret: "initial" });
  }
}

const fill = (node, count) => node.client.mset(Array.from({ length: count }, (_, number) => [`key:${number}`, "x".repeat(100)]).flat());

async function emptyBehindProxy() {
  const node = await startNode(0, ["--cores", 2]);
  const proxy = http.createServer((request, response) => {
    const inner = http.get(node.url + request.url.slice("/some/prefix/".length), { headers: request.headers }, (answer) =>
      answer.pipe(response.writeHead(answer.statusCode, answer.headers)),
    );
    inner.on("error", () => response.writeHead(502).end());
  });
  await once(proxy.listen(portOf(1), "127.0.0.1"), "listening");
  endings.push(() => proxy.close().closeAllConnections());
  const view = await open(`http://127.0.0.1:${portOf(1)}/some/prefix/`);
  await view.shows("#headline", /^All is well$/);
  await view.shows("#cores", /Core 0 \d+%.*Core 1 \d+%/);
  await view.shows("#tiles", / 0 keys/);
  await view.shows("#replication", /No replica/);
  await look(view, "empty");

  // Updates leave the focus, an open section, the scroll position and the selection alone.
  await view.page.focus("#system summary");
  await view.page.keyboard.press("Enter");
  await view.shows("#system", /net\.core\.somaxconn/);
  await view.page.evaluate(() => getSelection().selectAllChildren(document.querySelector(".tile .muted")));
  const state = () => view.page.evaluate(() => [document.activeElement.tagName, document.querySelector("details").open, scrollY > 0, `${getSelection()}`]);
  const selected = (await state())[3];
  await fill(node, 7);
  await view.shows("#tiles", / 7 keys/);
  assert.match(selected, /since the start/);
  assert.deepEqual(await state(), ["SUMMARY", true, true, selected]);
  await view.shows(".held", /^Commands\/s/);

  // No selection holds the verdict back.
  await view.page.evaluate(() => getSelection().selectAllChildren(document.querySelector("#verdict")));
  await node.call("CONFIG SET maxmemory 1");
  await view.shows("#verdict.problem", /^Memory is full Writes get OOM/);
  assert.equal(await view.page.locator(".held").count(), 0);
  await node.call("CONFIG SET maxmemory 0");

  // A headless page is never hidden, so it is told that it is. A second page shows that time has passed.
  const hide = (value) =>
    view.page.evaluate((value) => {
      Object.defineProperty(document, "hidden", { value, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));
    }, value);
  await hide(true);
  assert.match(await view.page.title(), /^Not live/);
  const other = await open(node.url);
  const requests = view.requests;
  await fill(node, 9);
  await other.updates(3);
  assert.equal(view.requests, requests, "a hidden page asks");
  await hide(false);
  await view.shows("main:not(.paused) #tiles", / 9 keys/);
  assert.match(await node.call("INFO stats"), /kvcore_transactions_on_all_shards:0\r/);
}

async function hostileTextAndRestrictedUser() {
  const node = await startNode(0, ["--cores", 2]);
  await node.call("CONFIG SET slowlog-log-slower-than 0");
  await node.call("ACL SETUSER watcher on >pass:$\"word +info");
  await node.call("ACL SETUSER nobody on >word");
  await node.call("CLIENT SETNAME", HOSTILE + "W".repeat(5000));
  await node.call("EVAL", "return redis.error_reply(ARGV[1])", 0, "<b>BOLD</b> text").catch(() => {});
  await node.call("SET", `secret-key${HOSTILE}`, Buffer.from("secret-value\xff\n", "latin1"));
  await node.call("CONFIG SET slowlog-log-slower-than -1");
  const view = await open(node.url);
  await view.shows("#slow", /SET .* ago <img/);
  await view.shows("#cores", /Core 0 \d+%/);
  assert((await view.text("#clients")).includes(HOSTILE));
  await view.shows("#data", /Switch on “Show keys and values” to see the names/);
  assert(!view.answers.join().includes("secret-"), "a key was sent unasked");
  await view.page.getByRole("switch", { name: "Show keys and values" }).check();
  await view.shows("#slow", /secret-key<img.*<\/script> secret-value\\xff\\n/);
  await view.shows("#data", /secret-key<img.*<\/script> string/);
  assert.match(await view.text("#commands"), /BOLD/);
  assert.equal(await view.page.locator("main :is(img, script, b)").count(), 0);
  await look(view, "hostile");
  await view.page.getByRole("switch", { name: "Show keys and values" }).uncheck();
  await view.shows("#slow", /without arguments/);
  assert(!(await view.page.content()).includes("secret-"));

  // While the default user needs no password, the node asks for none, and a browser sends none.
  view.mayLoseRequests = true;
  await node.call("CONFIG SET requirepass other");
  await view.shows("main.stale #verdict.problem", /refuses your login.* the user name is "default".* Reload/);
  await view.page.close();
  assert.equal((await fetch(`${node.url}page/update?keys=yes`)).status, 401);
  // Another user's charts begin empty, although the node has been measured.
  const authorization = `Basic ${btoa('watcher:pass:$"word')}`;
  assert.match(await (await fetch(node.url, { headers: { authorization } })).text(), /Measuring/);
  const watcher = await open(node.url, { username: "watcher", password: 'pass:$"word' });
  await watcher.shows("#headline", /as far as you can see/);
  await watcher.shows("#cores", /Core 1/);
  for (const section of ["#latency", "#data", "#slow", "#clients", "#system"]) await watcher.shows(section, /Your user may not see this/);
  const nobody = await open(node.url, { username: "nobody", password: "word" });
  await nobody.shows("#headline", /hidden/);
  assert.equal(await nobody.page.locator("main svg, main table").count(), 0);
  const refusals = async () => (await node.call("INFO stats")).match(/acl_access_denied_cmd:(\d+)/)[1];
  const before = await refusals();
  await Promise.all([watcher.updates(3), nobody.updates(3)]);
  assert.equal(await refusals(), before, "polling fills the ACL log");
  await look(watcher, "restricted");
  await node.call("ACL SETUSER watcher +slowlog");
  await watcher.page.reload();
  await watcher.shows("#slow", /SET/);
  nobody.mayLoseRequests = true;
  await node.call("ACL SETUSER nobody off");
  await nobody.shows("#headline", /refuses your login/);
}

async function pausedBusySavingAndLoading() {
  const node = await startNode(0, ["--cores", 2, "--busy-reply-threshold", 50, "--rdbcompression", "no"]);
  await fill(node, 5000);
  const view = await open(node.url);
  await node.call("CLIENT PAUSE 600000 WRITE");
  await view.shows("#headline", /Writes are paused/);
  await node.call("CLIENT UNPAUSE");
  const script = connect(node.port).eval("while true do end", 0).catch(() => {});
  await view.shows("#headline", /busy with a script/);
  await node.call("SCRIPT KILL");
  await script;

  await node.call("CONFIG SET rdb-key-save-delay 100000");
  await node.call("BGSAVE");
  await view.shows("#progress", /Saving \d+% · [\d,]+ of 5,000 keys/);
  await node.call("BGSAVE CANCEL");
  await node.call("CONFIG SET rdb-key-save-delay 0");
  await until(() => "a save", () => node.call("SAVE"));

  // Nothing ends this pause but the node's end.
  await node.call("CLIENT PAUSE 600000 ALL");
  await view.shows("#headline", /paused or busy/);
  view.mayLoseRequests = true;
  await node.kill();
  await view.shows("#headline", /unreachable/);
  await view.shows("main.stale #tiles", /5,000 keys/);
  await look(view, "unreachable");
  await node.start(["--key-load-delay", 30_000, "--loading-process-events-interval-bytes", 1024]);
  await view.shows("#headline", /loading/);
  await view.shows("#progress", /Loading \d+% · .* of \d+ KiB/);
  await look(view, "loading");
  await node.kill();
  await node.start();
  await view.shows("#headline", /^All is well$/);
  await view.shows("main:not(.stale) #tiles", /5,000 keys/);
}

// Keeps a node at work until the returned function is called.
function load(node) {
  let isOn = true;
  const work = async (connectionName, command) => {
    const client = connect(node.port, { connectionName });
    while (isOn) {
      await client.pipeline(Array.from({ length: 40 }, () => command(Math.floor(Math.random() * 20_000)))).exec();
      await sleep(20);
    }
  };
  const workers = [0, 1, 2].flatMap(() => [
    work("web", (number) => ["get", `key:${number}`]),
    work("sessions", (number) => (number % 3 ? ["set", `key:${number}`, "x".repeat(200)] : ["hincrby", `user:${number}`, "visits", 1])),
  ]);
  const stop = () => ((isOn = false), Promise.allSettled(workers));
  endings.push(stop);
  return stop;
}

async function loadAndFailover() {
  // A quorum of 3 starts no failover by itself once a node is gone, and hardly one by mistake on a loaded machine.
  const configuration = `sentinel monitor shop 127.0.0.1 ${portOf(0)} 3
    sentinel down-after-milliseconds shop 2000
    sentinel failover-timeout shop 600000
    repl-diskless-sync-delay 0`;
  const start = (number, ...args) => startNode(number, ["--sentinel-port", portOf(number) + 2, ...args], configuration);
  const primary = await start(0, "--cores", 4, "--spread-connections", "yes", "--maxmemory", "256mb");
  const follow = ["--cores", 1, "--replicaof", "127.0.0.1", primary.port];
  const [heir, other] = await Promise.all([start(1, ...follow, "--replica-priority", 10), start(2, ...follow)]);
  const sentinel = connect(heir.port + 2);
  const stop = load(primary);
  const view = await open(primary.url);
  await view.shows("#replication", /with 2 replicas.*online [\d.]+ \w*B.*online/);
  await view.shows("#sentinel", /of 3 Sentinels.*up primary.*up replica.*up replica/);
  await view.shows("#cores", /(Core \d \d+% Commands\/s [1-9].*){4}/);
  await view.shows("#clients", /web 127\.0\.0\.1 default .*GET 3 /);
  await view.shows("#commands", /HINCRBY \d+% [\d,]+ /);
  const points = () => view.page.evaluate(() => document.querySelector(".core polyline")?.points.length);
  await until(() => "a chart that grows", async () => (await points()) >= (folder ? 20 : 4));
  await look(view, "load");
  await stop();
  await view.page.close();

  const second = await open(heir.url);
  await second.shows("#replication", /Replica of .* Link up/);
  await second.shows("#sentinel", /of 3 Sentinels.*up replica.*up replica/);
  await primary.kill();
  await second.shows("#verdict", /link to the primary is down.*primary of shop is down.*Too few Sentinels/);
  // The failover cannot end while a replica refuses to follow.
  await other.call("ACL SETUSER default -slaveof -replicaof");
  await until(() => "a failover", () => sentinel.call("SENTINEL", "FAILOVER", "shop"));
  await second.shows("#facts", /Primary/);
  await second.shows("#headline", /A failover of shop is running/);
  await look(second, "failover");
  await until(() => "the replica", async () => (await other.call("ACL SETUSER default +@all")) && other.call("REPLICAOF 127.0.0.1", heir.port));
  await second.shows("#replication", /Primary with 1 replica.*online/);
  await second.shows("#sentinel", new RegExp(`:${heir.port} up primary`));
  await second.shows("#events", new RegExp(`Failover of shop: 127.0.0.1:${heir.port} has replaced the primary 127.0.0.1:${primary.port}`));
  await second.page.locator("#latency text.failover").first().waitFor();
  await second.shows("#tls", /No connection is encrypted/);
  await look(second, "after-failover");
}

// Each cause shows on the page and in a doctor's text, and ends with LATENCY RESET.
async function causes() {
  const node = await startNode(0, ["--cores", 2, "--enable-debug-command", "yes", "--merge-shards", "no"]);
  const many = (count, command) => node.client.pipeline(Array.from({ length: count }, (_, number) => command(number))).exec();
  // Nobody looks while this happens.
  await node.call("EVAL", "local secret = os.clock() while os.clock() - secret < 0.6 do end", 0);
  await node.call("SAVE");
  const view = await open(node.url);
  const names = view.page.getByRole("switch", { name: "Show keys and values" });
  const diagnosed = async (doctor, pattern, provoke = () => {}) => {
    const texts = async () => [await view.text("#verdict"), (await node.call(`${doctor} DOCTOR`)).replace(/\s+/g, " ")];
    await until(async () => `${pattern} in ${await texts()}`, async () => (await provoke(), (await texts()).every((text) => pattern.test(text))));
  };
  const cured = async () => {
    await until(() => view.text("#verdict"), async () => (await node.call("LATENCY RESET"), (await view.text("#headline")) === "All is well"));
  };

  await diagnosed("LATENCY", /A slow script .* EVAL took .* Divide its work/);
  await view.shows("#latency", /EVAL [\d.]+ m?s \d+ s ago/);
  for (const mark of ["slow", "save"]) await view.page.locator(`#latency text.${mark}`).first().waitFor();

  // The next such script holds INFO up, but not the cause.
  await node.call("CONFIG SET busy-reply-threshold 600000");
  const endless = connect(node.port).eval("local secret while true do end", 0).catch(() => {});
  await view.shows("#verdict", /paused or busy.* A slow script/);
  await node.call("SCRIPT KILL");
  await endless;

  const hot = `secret${HOSTILE}`;
  const heat = () => many(5000, (number) => ["get", number % 5 ? hot : `secret:page:${number % 35}`]);
  await many(3000, (number) => ["set", `secret:page:${number}`, "x".repeat(1000), "ex", 9999]);
  await many(1000, (number) => ["hset", `secret:user:${number}`, "name", "x"]);
  await node.call("SETRANGE secret-export", 58 << 20, "x");
  await diagnosed("MEMORY", /One key is very large.* It takes 5\d\.\d MiB.* Trim it/);
  await diagnosed("LATENCY", /One key is (hot|popular).* such as GET\. Core \d has it.* CLIENT TRACKING/, heat);
  await view.shows("#data", /4,001 keys, 9\d% never expires.* hidden .* 3,000 0%.* hash .* 1,000 100%/);
  assert(!view.answers.join().includes("secret"), "a key was sent unasked");
  await names.check();
  await diagnosed("LATENCY", /local secret.*secret<img.*<\/script>/, heat);
  await view.shows("#hot", /secret<img.*<\/script> GET \d+% [\d,]+ [01]/);
  await view.shows("#data", /secret:page: .* 3,000 .* secret-export string 0 5\d\.\d MiB never/);
  assert.equal(await view.page.locator("main :is(img, script, b)").count(), 0);
  await look(view, "causes");
  await names.uncheck();
  assert(!(await view.page.content()).includes("secret"));
  await node.call("FLUSHALL");
  await cured();

  const move = () => many(2000, (number) => ["lmove", `from:${number}`, `to:${number}`, "left", "right"]);
  await diagnosed("LATENCY", /cannot work side by side.* such as LMOVE, held.* hash tag/, move);
  await node.call("CONFIG SET merge-shards auto");
  const isMerged = async () => /shards_merged:1/.test(await node.call("INFO stats"));
  // Without a pause, as the node merges only for a lasting reason.
  await until(() => "merged shards", async () => {
    for (let round = 0; round < 100; round++) if ((await move(), await isMerged())) return true;
  });
  await diagnosed("LATENCY", /cannot work side by side.* LMOVE .* core 0 has taken all/);
  await cured();

  await node.call("CONFIG SET maxmemory 4mb maxmemory-policy allkeys-lru compress-when-full no");
  await many(10_000, (number) => ["set", number, "x".repeat(1000)]);
  for (const doctor of ["LATENCY", "MEMORY"]) await diagnosed(doctor, /Keys are evicted heavily.* Raise maxmemory/);
  await node.call("FLUSHALL");
  await cured();

  await node.call("CONFIG SET appendonly yes");
  await until(() => "the log", async () => (await node.call("SET a 1"), (await node.call("WAITAOF 1 0 2000"))[0] === 1));
  const stall = async () => {
    for (const line of ["DEBUG AOF-FLUSH-SLEEP 1200000", "SET a 2", "DEBUG AOF-FLUSH-SLEEP 0"]) await node.call(line);
    await view.updates(1);
  };
  await diagnosed("LATENCY", /The disk is slow.* append-only file took .* local SSD/, stall);
  await view.shows("#latency", /Longest wait for the disk/);
  await look(view, "slow-disk");
}

async function stoppedPrimary() {
  const start = (number, ...args) => startNode(number, ["--cores", 1, "--repl-ping-replica-period", 1, ...args]);
  const primary = await start(0, "--repl-diskless-sync-delay", 0);
  // The link must not time out, so that only the silence can change the replica's verdict.
  const replica = await start(1, "--replicaof", "127.0.0.1", primary.port, "--repl-timeout", 3600);
  await primary.client.mset([1, 2, 3].flatMap((number) => [`myshop:production:cart:${number}`, "x"]));
  const [ofPrimary, ofReplica] = await Promise.all([primary, replica].map(({ url }) => open(url)));
  await ofPrimary.page.getByRole("switch", { name: "Show keys and values" }).check();
  await ofPrimary.shows("#data", /myshop:production:cart:1/);
  await ofReplica.shows("#replication", /Link up/);
  primary.signal("SIGSTOP");
  await ofPrimary.shows("main.stale #verdict.problem", /^The node does not answer/);
  await ofReplica.shows("#verdict.warning", /^The primary is silent/);
  await look(ofPrimary, "stopped");
  primary.signal("SIGCONT");
  await ofPrimary.shows("main:not(.stale) #facts", /^Primary/);
  await ofReplica.shows("#headline", /^All is well$/);
}

async function fullSynchronizationAndSentinelProcess() {
  const primary = await startNode(0, ["--cores", 1, "--repl-diskless-sync-delay", 0, "--rdb-key-save-delay", 10_000]);
  await primary.client.mset(Array.from({ length: 10_000 }, (_, number) => [number, randomBytes(1000)]).flat());
  const replica = await startNode(1, ["--cores", 1, "--replicaof", "127.0.0.1", primary.port]);
  const sentinel = await startNode(2, ["--sentinel"], `sentinel monitor <b>shop</b> 127.0.0.1 ${primary.port} 1`);
  const [ofPrimary, ofReplica, ofSentinel] = await Promise.all([primary, replica, sentinel].map(({ url }) => open(url)));
  await ofPrimary.shows("#replication", /synchronizing/);
  await ofReplica.shows("#headline", /full synchronization/);
  await ofReplica.shows("#progress", /Full synchronization .* received/);
  await look(ofReplica, "synchronization");
  await ofSentinel.shows("#facts", /^Sentinel/);
  await ofSentinel.shows("#sentinel", /<b>shop<\/b> quorum 1 of 1 Sentinel.*up primary/);
  await ofSentinel.shows("#verdict", /replica of <b>shop<\/b> has no link/);
  await look(ofSentinel, "sentinel");
}

async function cluster() {
  const start = (number) =>
    startNode(number, ["--cores", 1, "--cluster-enabled", "yes", "--cluster-port", portOf(number) + 2, "--cluster-node-timeout", 2000]);
  const nodes = await Promise.all([0, 1, 2].map(start));
  const view = await open(nodes[0].url);
  await view.shows("#verdict", /The cluster is down 0 of 16,384/);
  for (const [number, ranges] of ["0 4095 12288 14335", "4096 12287", "14336 16383"].entries()) {
    await nodes[number].call(`CLUSTER ADDSLOTSRANGE ${ranges}`);
    if (number > 0) await nodes[0].call("CLUSTER MEET 127.0.0.1", nodes[number].port, nodes[number].port + 2);
  }
  await view.shows("#cluster", /3 nodes, 16,384 of.*this node up 0–4095, 12288–14335 6,144/);
  await view.shows("#headline", /^All is well$/);
  const map = () => view.page.$$eval(".slots g", (all) => all.map((g) => [g.textContent, g.querySelector("rect").getAttribute("width")]));
  const [a, b, c] = nodes.map(({ port }) => `127.0.0.1:${port}`);
  assert.deepEqual(await map(), [[`${a}1`, "25.00%"], [`${b}2`, "50.00%"], [`${a}1`, "12.50%"], [`${c}3`, "12.50%"]]);
  await look(view, "cluster");
  await nodes[2].kill();
  await view.shows("#cluster", /failed 14336–16383/);
  await view.shows("#headline", /The cluster is down/);
  assert.deepEqual((await map())[3], [`${c}× 3`, "12.50%"]);
  await look(view, "cluster-down");
}

async function main() {
  const scenarios = [
    emptyBehindProxy,
    hostileTextAndRestrictedUser,
    pausedBusySavingAndLoading,
    loadAndFailover,
    causes,
    stoppedPrimary,
    fullSynchronizationAndSentinelProcess,
    cluster,
  ];
  const executablePath = process.env.PATH.split(":").map((dir) => path.join(dir, "chromium")).find(fs.existsSync);
  assert(executablePath, "chromium is not installed (apt-get install chromium)");
  assert(chosen.every((name) => scenarios.some((scenario) => scenario.name === name)), `unknown scenario in: ${chosen}`);
  // The browser gets no address for any name, so it stays on loopback.
  browser = await chromium.launch({ executablePath, args: ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"] });
  for (const scenario of scenarios.filter(({ name }) => chosen.length === 0 || chosen.includes(name))) {
    const start = Date.now();
    try {
      await scenario();
      assert.deepEqual(faults, []);
    } finally {
      for (const end of endings.splice(0).reverse()) await end();
    }
    console.log(`${scenario.name}: ok, ${Math.round((Date.now() - start) / 1000)} s`);
  }
}

main().finally(() => browser?.close());
