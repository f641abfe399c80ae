#!/usr/bin/env node
/**
 * A replicated key-value store with a line-based TCP protocol. Each process is one node.
 *
 *   kv.js ID DIRECTORY PORT ID=HOST:PORT [ID=HOST:PORT ...]
 *
 * ID is this node's id, DIRECTORY is its data directory, and PORT is its client port on 127.0.0.1. The remaining
 * arguments are the Raft addresses of all nodes, including this one. Send requests to any node, one per line:
 *
 *   put KEY VALUE  ->  ok INDEX
 *   get KEY        ->  value VALUE | none          (linearizable: sees every write acknowledged by any node)
 *   del KEY        ->  ok INDEX
 *   status         ->  one line of JSON
 *                  or  error NAME JSON
 */
import { once } from 'node:events';
import { createServer } from 'node:net';
import { pipeline } from 'node:stream/promises';
import { Node, RaftifyError } from './raftify.js';
import { Store } from './store.js';

const USE = 'error use: put KEY VALUE, get KEY, del KEY, status';
/** The maximum length of a request line in bytes, including the newline. */
const MAX_LINE = 65536;

/** @param {string} message @param {number} status @returns {never} */
function fail(message, status) {
  console.error(message);
  process.exit(status);
}

/** @param {string} text @param {number} most */
function number(text, most) {
  const n = /^\d+$/.test(text) ? Number(text) : 0;
  return n >= 1 && n <= most ? n : fail(`${text} is not a number from 1 to ${most}`, 2);
}

/** @param {string[]} args */
function parse(args) {
  const [id, directory, port, ...cluster] = args;
  if (cluster.length === 0) fail('use: kv.js ID DIRECTORY PORT ID=HOST:PORT [ID=HOST:PORT ...]', 2);
  const peers = cluster.map((peer) => {
    const [, id, addr] = /^(.*?)=(.*)$/.exec(peer) ?? fail(`${peer} is not ID=HOST:PORT`, 2);
    return { id: number(id, 2 ** 32 - 1), addr };
  });
  const own = number(id, 2 ** 32 - 1);
  const self = peers.find((peer) => peer.id === own) ?? fail(`the cluster has no address for node ${id}`, 2);
  return { ...self, directory, port: number(port, 65535), peers };
}

const { id, addr, peers, directory, port } = parse(process.argv.slice(2));
const store = new Store();
/** @type {Set<import('node:net').Socket>} */
const clients = new Set();

// Bind the port first, so that a port conflict fails before the data directory is opened.
const server = createServer({ allowHalfOpen: true });
server.listen(port, '127.0.0.1');
await once(server, 'listening').catch((error) => fail(`${error.message}; take another PORT`, 1));
// Keep running if the process that reads stderr exits (EPIPE).
process.stderr.on('error', () => {});

const starting = Node.start({
  id,
  addr,
  peers,
  settings: { log_dir: directory, log_level: 'warning' },
  machine: store,
  notify: (event) => console.error(JSON.stringify(event)),
});
for (const signal of ['SIGINT', 'SIGTERM']) {
  process.on(signal, () =>
    starting.then(
      (node) => node.close(),
      () => {},
    ),
  );
}

server.on('connection', (socket) => {
  clients.add(socket);
  socket.once('close', () => clients.delete(socket));
  // Treat keys and values as bytes: latin1 maps each byte to one character.
  socket.setEncoding('latin1').setDefaultEncoding('latin1');
  // The pipeline applies backpressure, so a client that does not read its responses cannot exhaust memory.
  pipeline(socket, answers, socket).catch((error) => {
    // An error with a code means that the client disconnected, which does not cancel its request. Any other is a bug.
    if (error.code === undefined) throw error;
  });
});

const node = await starting.catch((error) => fail(`${error.code}: ${error.message}`, 1));
console.log(`ready ${JSON.stringify({ addr: node.status().addr })}`);

const error = await node.closed;
if (error !== null) {
  console.error(`the node has ended: ${error.json}`);
  process.exitCode = 1;
}
// Close the remaining sockets so that the process can exit.
server.close();
for (const client of clients) client.destroy();

/** Yields one response per request line, processing requests sequentially. @param {AsyncIterable<string>} chunks */
async function* answers(chunks) {
  const node = await starting;
  let rest = '';
  for await (const chunk of chunks) {
    const lines = (rest + chunk).split('\n');
    if (lines.some((line) => line.length >= MAX_LINE)) return; // line too long: disconnect the client
    rest = lines.pop() ?? '';
    for (const line of lines) yield `${await answer(node, line.replace(/\r$/, ''))}\n`;
  }
}

/** @param {Node} node @param {string} line */
async function answer(node, line) {
  const [, word, key, value] = /^(put|get|del) ([^ ]+)(?: (.*))?$/s.exec(line) ?? [];
  try {
    if (line === 'status') return latin1(JSON.stringify(node.status()));
    if (line.includes('\0')) return USE;
    if (word === 'put' ? value !== undefined : word === 'del' && value === undefined)
      return `ok ${(await node.propose(Buffer.from(line, 'latin1'))).index}`;
    if (word !== 'get' || value !== undefined) return USE;
    await node.read();
    const found = store.get(key);
    return found === undefined ? 'none' : `value ${found}`;
  } catch (error) {
    if (!(error instanceof RaftifyError)) throw error;
    return latin1(`error ${error.code} ${error.json}`);
  }
}

/** Encodes text as UTF-8 with one character per byte, for writing to a latin1 socket. @param {string} text */
function latin1(text) {
  return Buffer.from(text).toString('latin1');
}
