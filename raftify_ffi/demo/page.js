// Renders the frames that the server sends ten times a second. Server data is always inserted as text, never as HTML.
import { drawLine, drawLog, duration, termColour } from "/drawings.js";

const $ = id => document.getElementById(id);
const COUNTS = ["No", "One", "Two", "Three", "Four", "Five", "Six", "Seven"];
const ROLES = { leader: "Leader", follower: "Follower", candidate: "Candidate", learner: "Learner", waiting: "Waiting", removed: "Removed" };
// If the user prefers reduced motion, the page updates only once a second.
const calm = matchMedia("(prefers-reduced-motion: reduce)");
const REPORT_SKEW_ENTRIES = 10;
const cards = new Map();
let frame = null, answers = [], ahead = Infinity, drawn = 0, shown = null, news = "";

function write(element, text) {
  if (element.textContent !== String(text)) element.textContent = text;
}

// ---- buttons

async function ask(button, path, body) {
  if (button.getAttribute("aria-busy") === "true" || button.getAttribute("aria-disabled") === "true") return;
  button.setAttribute("aria-busy", "true");
  try {
    await fetch(path, { method: "POST", body }); // the result appears in the event list
  } catch {
    // The demo has stopped. `source.onerror` reports that.
  } finally {
    button.removeAttribute("aria-busy");
  }
}

// Sets a button's label, the path that it posts to, and the equivalent shell command.
function offer(place, text, path, command, possible = true) {
  const [button, code] = [place.querySelector("button"), place.querySelector("code")];
  write(button, text);
  write(code, command);
  button.dataset.path = path;
  // The `disabled` attribute would make the button lose keyboard focus.
  button.setAttribute("aria-disabled", !possible);
}

document.addEventListener("click", event => {
  const button = event.target.closest("button[data-path]");
  if (button) ask(button, button.dataset.path);
});

$("say").addEventListener("submit", event => {
  event.preventDefault();
  ask(event.target.querySelector("button"), "/text", $("text").value);
});

// ---- nodes

function cardOf(node) {
  if (!cards.has(node.id)) {
    const card = $("node").content.firstElementChild.cloneNode(true);
    const parts = Object.fromEntries([...card.querySelectorAll("[data-is]")].map(part => [part.dataset.is, part]));
    const actions = Object.fromEntries([...card.querySelectorAll("[data-action]")].map(part => [part.dataset.action, part]));
    cards.set(node.id, { card, parts, actions, canvas: card.querySelector("canvas"), countdown: card.querySelector(".countdown i") });
  }
  return cards.get(node.id);
}

function role(node) {
  if (node.state === "ended") return node.reason === "SIGKILL" ? "Killed" : "Exited";
  if (node.state === "silent") return "Paused";
  if (node.state === "starting") return "Starting";
  return node.cut ? "Isolated" : ROLES[node.role];
}

// Returns the CSS class of a node's card. Each class has its own symbol and border, as well as its own colour.
function appearance(node) {
  if (node.state === "ended") return "down";
  if (node.state === "silent") return "paused";
  if (node.cut) return "isolated";
  return node.id === frame.leader ? "leads" : "";
}

// Returns how many entries a node lacks. Nodes report at different moments, so a small lag of a healthy node is ignored.
function lag(node, newest) {
  const behind = newest - node.last;
  return node.state === "running" && !node.cut && behind <= REPORT_SKEW_ENTRIES ? 0 : behind;
}

// Returns a node's heartbeat status, and the fraction of its election timeout that remains.
function pulse(node) {
  if (node.state !== "running") return ["♡ no heartbeats", 0];
  if (node.role === "leader") return ["♥ sending heartbeats", 1];
  if (node.heard === null) return ["♡ no leader", 0];
  return [`♥ following node ${node.leader}`, Math.max(0, 1 - node.heard / frame.electionTimeout)];
}

function vote(node) {
  if (node.state === "ended") return "its data is still on disk";
  if (!node.term) return "has no data yet";
  if (node.state === "starting") return "is loading its data";
  if (node.role !== "leader") return node.vote ? `voted for node ${node.vote} in term ${node.term}` : `has not voted in term ${node.term}`;
  const voters = frame.nodes.filter(one => one.term === node.term && one.vote === node.id).map(one => one.id);
  // Voters that have moved on to a later term no longer report this vote.
  return voters.length > 1 ? `elected by nodes ${voters.join(", ")} in term ${node.term}` : `leader in term ${node.term}`;
}

function showNode(node, newest) {
  const { card, parts, actions, canvas, countdown } = cardOf(node);
  const runs = node.state === "running", leads = node.id === frame.leader;
  card.className = appearance(node);
  card.style.setProperty("--term", termColour(node.term));
  write(parts.name, `Node ${node.id}`);
  write(parts.role, role(node));
  write(parts.place, node.state === "ended" && node.reason !== "SIGKILL" ? node.reason : `${node.addr}, process ${node.pid}`);
  for (const key of ["last", "committed", "applied", "term"]) write(parts[key], node[key].toLocaleString("en"));
  const behind = lag(node, newest);
  write(parts.lag, behind ? `${behind.toLocaleString("en")} behind` : "up to date");
  const [text, left] = pulse(node);
  write(parts.pulse, text);
  countdown.style.width = `${100 * left}%`;
  write(parts.vote, vote(node));
  write(parts.text, node.text);
  drawLog(canvas, frame, node, behind);

  const path = `/nodes/${node.id}/`, curl = `curl -X POST ${location.host}${path}`;
  const other = frame.nodes.find(one => one.id !== node.id && one.state === "running") || node;
  if (node.state === "ended") offer(actions.power, "Restart", `${path}start`, `${curl}start`);
  else offer(actions.power, "Kill", `${path}kill`, `kill -9 ${node.pid}`);
  if (node.state === "silent") offer(actions.pause, "Resume", `${path}resume`, `kill -CONT ${node.pid}`);
  else offer(actions.pause, "Pause", `${path}pause`, `kill -STOP ${node.pid}`, runs);
  if (node.cut) offer(actions.links, "Reconnect", `${path}mend`, `${curl}mend`);
  else offer(actions.links, "Isolate", `${path}cut`, `${curl}cut`);
  if (leads) offer(actions.lead, "Step down", `${path}lead`, `${frame.cli} leader transfer ${other.addr}`);
  else offer(actions.lead, "Make leader", `${path}lead`, `${frame.cli} leader transfer ${other.addr} ${node.id}`, runs);
  offer(actions.data, "Wipe, rejoin", `${path}replace`, `${frame.cli} member replace ${other.addr} ${node.id} ${frame.spare.id} ${frame.spare.addr}`);
}

function showNodes() {
  const now = frame.nodes.map(node => cardOf(node).card);
  for (const [id, { card }] of cards) {
    if (!now.includes(card)) {
      card.remove();
      cards.delete(id);
    }
  }
  now.forEach((card, place) => {
    if ($("nodes").children[place] !== card) $("nodes").insertBefore(card, $("nodes").children[place]);
  });
  $("nodes").className = `of-${now.length}`;
  const newest = Math.max(...frame.nodes.map(node => node.last));
  for (const node of frame.nodes) showNode(node, newest);
}

// ---- cluster status and events

function leadership(leader) {
  const count = frame.nodes.length, whole = frame.nodes.filter(node => node.state === "running" && !node.cut).length;
  if (!leader && frame.reigns.length === 1) return "The nodes are starting.";
  if (!leader) return whole > count / 2 ? "Electing a leader…" : `No majority: ${whole} of ${count} nodes available.`;
  const before = frame.reigns.findLast(reign => reign.leader && reign.leader !== leader.id);
  const pause = frame.pauses.find(one => one.term === leader.term);
  const paused = pause ? ` Writes paused for ${duration(pause.took)}.` : "";
  return before ? `Node ${leader.id} took over from node ${before.leader}.${paused}` : `Node ${leader.id} is the leader.`;
}

function showCluster() {
  const leader = frame.nodes.find(node => node.id === frame.leader);
  const alive = leader || frame.nodes.find(node => node.state === "running") || frame.nodes[0];
  write($("count"), COUNTS[frame.nodes.length] || frame.nodes.length);
  write($("state"), leadership(leader));
  write($("timeout"), duration(frame.electionTimeout));
  write($("answered"), frame.answered.toLocaleString("en"));
  write($("lost"), frame.lost.toLocaleString("en"));
  offer($("kill").parentElement, "Kill the leader", leader ? `/nodes/${leader.id}/kill` : "", leader ? `kill -9 ${leader.pid}` : "…", Boolean(leader));
  offer($("add").parentElement, "Add a node", "/nodes", `${frame.cli} member add ${alive.addr} ${frame.spare.id} ${frame.spare.addr}`);
  const turn = frame.chaos ? "off" : "on";
  offer($("chaos").parentElement, "Random faults", `/chaos/${turn}`, `curl -X POST ${location.host}/chaos/${turn}`);
  $("chaos").setAttribute("aria-checked", frame.chaos);
  write($("say").querySelector("code"), `${frame.cli} call ${alive.addr} say hello`);
}

function showNews() {
  const lines = frame.news.reverse(), now = JSON.stringify(lines);
  if (now === news) return;
  news = now;
  $("news").replaceChildren(...lines.map(line => {
    const item = document.createElement("li"), time = document.createElement("time");
    time.textContent = line.clock;
    item.append(time, line.text);
    return item;
  }));
}

function draw(time) {
  requestAnimationFrame(draw);
  if (!frame || (calm.matches && time - drawn < 1000)) return;
  drawn = time;
  drawLine($("line"), frame, answers, performance.now() / 1000 - ahead);
  if (frame === shown) return;
  shown = frame;
  showNodes();
  showCluster();
  showNews();
}

const source = new EventSource("/events");
source.onmessage = event => {
  const next = JSON.parse(event.data);
  if (frame && frame.run !== next.run) location.reload(); // a new demo is running on this port
  frame = next;
  // After a reconnect, the server resends all recent writes. Skip the duplicates.
  const last = answers.length ? answers.at(-1)[0] : 0;
  answers = [...answers, ...frame.answers.filter(([time]) => time > last)].slice(-1200);
  // Estimate the offset between this page's clock and the server's. The least delayed frame gives the best estimate.
  ahead = Math.min(ahead, performance.now() / 1000 - frame.now);
  document.body.classList.remove("ended");
};
source.onerror = () => {
  document.body.classList.add("ended");
  write($("state"), "The demo has stopped. To restart it, run raftify_cli demo.");
};
requestAnimationFrame(draw);
