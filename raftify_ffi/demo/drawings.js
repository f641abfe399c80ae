// Draws the latency chart and each node's log strip.

// The width of one entry in a log strip.
const CELL_PX = 10;
// Every tenth entry is drawn taller, so that you can see the strip scroll.
const TICK_ENTRIES = 10;
// The number of `--term-N` colours in base.css.
const TERM_COLOURS = 4;
// The least width of a shaded pause, so that one of a few milliseconds is visible.
const MIN_PAUSE_PX = 4;
// The room for the label of a pause, such as "888 ms".
const LABEL_PX = 68;
// The range of the chart's logarithmic latency axis, in seconds.
const LEAST = 0.0005, MOST = 1;

const style = getComputedStyle(document.documentElement);
const colour = name => style.getPropertyValue(`--${name}`);
export const termColour = term => `var(--term-${term % TERM_COLOURS})`;
export const duration = seconds => seconds < 1 ? `${Math.round(seconds * 1000)} ms` : `${seconds.toFixed(1)} s`;
const inTerm = term => colour(`term-${term % TERM_COLOURS}`);

// Clears the canvas. Returns its context, scaled to CSS pixels, and its width and height.
function cleared(canvas) {
  const { clientWidth: width, clientHeight: height } = canvas, sharp = devicePixelRatio;
  if (canvas.width !== Math.round(width * sharp) || canvas.height !== Math.round(height * sharp)) {
    canvas.width = Math.round(width * sharp);
    canvas.height = Math.round(height * sharp);
  }
  const to = canvas.getContext("2d");
  to.setTransform(sharp, 0, 0, sharp, 0, 0);
  to.clearRect(0, 0, width, height);
  to.font = "12px system-ui, sans-serif";
  to.textBaseline = "middle";
  return [to, width, height];
}

// Plots write latency up to `now`, and shades the periods when a write waited for a leader. A bar below shows the leader.
export function drawLine(canvas, frame, answers, now) {
  const [to, width, height] = cleared(canvas);
  const seconds = width < 600 ? 10 : 20, left = 52, lane = 22, top = 22, bottom = height - lane - 8;
  const x = time => Math.max(left, width - (now - time) / seconds * (width - left));
  const y = took => bottom - Math.log(Math.max(took, LEAST) / LEAST) / Math.log(MOST / LEAST) * (bottom - top);

  for (const [took, text] of [[0.001, "1 ms"], [0.01, "10 ms"], [0.1, "100 ms"]]) {
    to.fillStyle = colour("edge");
    to.fillRect(left, y(took), width - left, 1);
    to.fillStyle = colour("dim");
    to.fillText(text, 0, y(took));
  }

  to.fillText("latency", 0, 7);

  // The last write is still in flight.
  const writes = [...answers.map(([time, took]) => [time - took, time]), [frame.waitsSince, now]];
  to.strokeStyle = colour("term-0");
  to.lineWidth = 2;
  to.lineJoin = "round";
  to.beginPath();
  let joined = false;
  const gaps = [];
  for (const [begun, until] of writes) {
    if (until < now - seconds) continue;
    const lacksLeader = () => frame.reigns.some(reign => reign.time > begun && reign.time < until + frame.gap);
    const isPause = frame.pauses.some(pause => pause.until === until);
    if (isPause || (until - begun > frame.gap && lacksLeader())) gaps.push([begun, until]);
    else if (joined && until < now) to.lineTo(x(until), y(until - begun));
    else if (until < now) to.moveTo(x(until), y(until - begun));
    joined = gaps.at(-1)?.[1] !== until;
  }
  to.stroke();

  // Where labels would overlap, only the longest pause gets one.
  const length = ([begun, until]) => until - begun;
  gaps.sort((one, other) => length(other) - length(one));
  const labels = [];
  for (const [begun, until] of gaps) {
    to.fillStyle = colour("bad");
    to.globalAlpha = 0.25;
    to.fillRect(x(begun), top, Math.max(MIN_PAUSE_PX, x(until) - x(begun)), bottom - top);
    to.globalAlpha = 1;
    to.textAlign = "center";
    to.font = "bold 15px system-ui, sans-serif";
    const centre = Math.max(left + 30, Math.min((x(begun) + x(until)) / 2, width - 30));
    if (labels.every(other => Math.abs(other - centre) >= LABEL_PX)) {
      labels.push(centre);
      to.fillText(duration(until - begun), centre, top - 11);
    }
    to.font = "12px system-ui, sans-serif";
    to.fillStyle = colour("text");
    if (x(until) - x(begun) > to.measureText("no leader").width) to.fillText("no leader", (x(begun) + x(until)) / 2, top + 10);
  }

  to.textAlign = "left";
  to.font = "12px system-ui, sans-serif";
  to.fillStyle = colour("dim");
  to.fillText("leader", 0, height - lane / 2);
  frame.reigns.forEach((reign, place) => {
    const from = x(reign.time), until = place + 1 < frame.reigns.length ? x(frame.reigns[place + 1].time) : width;
    if (until <= left || !reign.leader) return;
    to.fillStyle = inTerm(reign.term);
    to.fillRect(from, height - lane, until - from - 1, lane);
    to.fillStyle = colour("on-term");
    const text = [`node ${reign.leader}, term ${reign.term}`, `node ${reign.leader}`, `${reign.leader}`];
    const fits = text.find(one => to.measureText(one).width + 10 < until - from);
    if (fits) to.fillText(fits, from + 5, height - lane / 2);
  });
}

// Draws the end of a node's log from left to right, coloured by term. The node lacks `behind` entries,
// which are drawn as dots. They fill at most half the strip, so the node's own entries stay visible.
export function drawLog(canvas, frame, node, behind) {
  const [to, width, height] = cleared(canvas);
  const cells = Math.floor(width / CELL_PX), step = width / cells;
  const last = node.last + Math.min(behind, Math.floor(cells / 2)), first = Math.max(1, last - cells + 1);
  to.lineWidth = 1.5;
  for (let index = first; index <= last; index++) {
    const left = (index - first) * step, top = index % TICK_ENTRIES ? 5 : 0;
    if (index > node.last) {
      to.fillStyle = colour("dim");
      to.fillRect(left + step / 2 - 2.5, height / 2 + 1, 3, 3);
      continue;
    }
    const reign = frame.reigns.findLast(one => one.first <= index && one.term <= node.term);
    to.fillStyle = to.strokeStyle = inTerm(reign ? reign.term : node.term);
    if (index <= node.committed) to.fillRect(left, top, step - 2, height - top);
    else to.strokeRect(left + 0.75, top + 0.75, step - 3.5, height - top - 1.5);
  }
}
