// Polls the node once a second. Server data is always inserted as text, never as HTML.

const POLL_INTERVAL_MS = 1000, REQUEST_TIMEOUT_MS = 5000;
// A paused process keeps its connections. A member that a leader or follower expects to hear from counts as silent after this.
const SILENT_AFTER_S = 5;
const $ = id => document.getElementById(id);
const number = value => value.toLocaleString("en");
const capitalized = text => text[0].toUpperCase() + text.slice(1);

// Elements are reused and only changed text is written, so that a selection survives an update.
function write(element, text) {
  if (element.textContent !== String(text)) element.textContent = text;
}

function fill(parent, items, create, show) {
  while (parent.children.length > items.length) parent.lastElementChild.remove();
  while (parent.children.length < items.length) parent.append(create());
  items.forEach((item, place) => show(parent.children[place], item));
}

const tag = name => () => document.createElement(name);

function size(bytes) {
  const units = ["bytes", "KiB", "MiB", "GiB", "TiB"], step = Math.min(4, Math.floor(Math.log2(bytes || 1) / 10));
  return `${(bytes / 1024 ** step).toFixed(step ? 1 : 0)} ${units[step]}`;
}

function duration(seconds) {
  const [unit, length] = [["days", 86400], ["h", 3600], ["min", 60]].find(([, length]) => seconds >= 2 * length) || ["s", 1];
  return `${number(Math.floor(Math.max(0, seconds) / length))} ${unit}`;
}

function showFacts(frame) {
  const facts = [["Term", number(frame.term)], ["Applied index", number(frame.applied)]];
  const usage = (used, limit) => size(used) + (limit ? ` of ${size(limit)}` : "");
  if (frame.size !== null) facts.push([frame.sql ? "Database size" : "State size", usage(frame.size, frame.quota)]);
  for (const [name, share] of [["Write-ahead log", frame.sql?.wal], ["SQL memory", frame.sql?.sql_pool]]) {
    if (share) facts.push([name, usage(share.used, share.limit)]);
  }
  if (frame.diskFree !== null) facts.push(["Free disk", size(frame.diskFree)]);
  const left = frame.certificateExpires - frame.now;
  if (frame.certificateExpires !== null) facts.push(["Certificate", left > 0 ? `${duration(left)} left` : "expired"]);
  fill($("facts"), facts, tag("div"), (fact, [name, value]) => {
    if (!fact.children.length) fact.append(tag("dt")(), tag("dd")());
    write(fact.firstChild, name);
    write(fact.lastChild, value);
  });
}

function isDown(frame, member) {
  const silent = [frame.node, member.id].includes(frame.leader) && member.lastSeen > SILENT_AFTER_S;
  return !member.connected || silent;
}

function showMember(frame, card, member) {
  const part = name => card.querySelector(`[data-is=${name}]`);
  const down = isDown(frame, member);
  card.className = down ? "down" : member.role === "leader" ? "leads" : "";
  card.style.setProperty("--term", `var(--term-${frame.term % 4})`);
  write(part("name"), `Node ${member.id}`);
  write(part("role"), down ? "Unreachable" : capitalized(member.role));
  write(part("place"), member.addr + (member.release ? `, release ${member.release}` : ""));
  let progress = member.lag == null ? "Connected" : member.lag ? `${number(member.lag)} behind` : "Up to date";
  if (down) progress = member.lastSeen === null ? "Not seen yet" : `Last seen ${duration(member.lastSeen)} ago`;
  write(part("progress"), member.id === frame.node ? "This node" : progress);
}

const COLUMNS = {
  queues: (row, now) => [
    row.name,
    number(row.waiting),
    row.oldest_at === null ? "–" : duration(now - row.oldest_at),
    ...[row.delayed, row.taken, row.dead, row.workers].map(number),
  ],
  locks: row => [row.name, row.kind, number(row.holders), number(row.waiters)],
  timers: (row, now) => [row.name, row.queue, row.schedule, row.next_at === null ? "–" : `in ${duration(row.next_at - now)}`],
  prefixes: row => [row.name, size(row.size), ...(row.quota ? [size(row.quota), `${number(Math.floor(100 * row.size / row.quota))}%`] : ["–", "–"])],
};

const LIST_COMMANDS = { queues: "queue list", locks: "lease list", timers: "timer list", prefixes: "quota list" };

function showSection(frame, kind) {
  const section = frame.kit?.[kind];
  $(kind).hidden = !section;
  if (!section) return;
  const { rows, count } = section, all = number(count);
  write($(kind).querySelector("h2 span"), !count ? "none" : rows.length < count ? `${rows.length} of ${all}` : all);
  const scroll = $(kind).querySelector(".scroll");
  scroll.hidden = !count;
  fill($(kind).querySelector("tbody"), rows, tag("tr"), (line, row) => {
    fill(line, COLUMNS[kind](row, frame.now), tag("td"), write);
    line.classList.toggle("dead", row.dead > 0);
    line.classList.toggle("full", row.quota > 0 && row.size >= row.quota);
  });
  write($(kind).querySelector(".more"), [
    scroll.scrollHeight > scroll.clientHeight && `Scroll to see all ${rows.length} rows.`,
    scroll.scrollWidth > scroll.clientWidth && "Scroll sideways for more columns.",
    rows.length < count && `For the other ${number(count - rows.length)}, run raftify_cli ${LIST_COMMANDS[kind]}.`,
  ].filter(Boolean).join(" "));
}

// The rules of `raftify_cli health`, as far as one node can apply them without asking the others.
function showVerdict(frame) {
  const down = frame.members.filter(member => isDown(frame, member)).map(member => member.id);
  const up = frame.voters.filter(id => !down.includes(id)).length;
  const healthy = frame.ready && !down.length && !frame.alarms.length;
  const serves = !healthy && frame.ready && 2 * up > frame.voters.length && !frame.alarms.length;
  const counted = `${up}/${frame.voters.length} voters up${serves ? "; the cluster still serves requests" : ""}`;
  write($("verdict"), `${healthy ? "Healthy" : "Unhealthy"}: ${counted}`);
  $("verdict").className = healthy ? "" : "bad";
}

function leadership(frame) {
  if (frame.leader === null) return "No leader: this node cannot serve requests.";
  return `Node ${frame.leader} is the leader.${frame.ready ? "" : " This node is catching up."}`;
}

function show(frame) {
  const title = `${frame.sql ? "SQL node" : "Node"} ${frame.node}`;
  document.title = `${title} · raftify_ffi`;
  write($("title"), title);
  write($("state"), leadership(frame));
  $("state").className = frame.leader === null ? "bad" : "";
  showVerdict(frame);
  fill($("alarms"), frame.alarms.map(capitalized), tag("li"), write);
  fill($("warnings"), frame.warnings.map(capitalized), tag("li"), write);
  showFacts(frame);
  fill($("members"), frame.members, () => $("member").content.firstElementChild.cloneNode(true), (card, member) => showMember(frame, card, member));
  $("unavailable").hidden = frame.kit !== null;
  for (const kind of Object.keys(COLUMNS)) showSection(frame, kind);
}

async function poll() {
  try {
    if (document.hidden && $("members").children.length) return;
    const reply = await fetch("page.json", { signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
    show(await reply.json());
    document.body.classList.remove("ended");
  } catch {
    document.body.classList.add("ended");
    write($("verdict"), "");
    write($("state"), "This node does not answer. Retrying…");
    $("state").className = "bad";
  } finally {
    setTimeout(poll, POLL_INTERVAL_MS);
  }
}

poll();
