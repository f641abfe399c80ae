/** The replicated state of the example, and the commands that change it. */
import { setImmediate } from 'node:timers/promises';
import { CommandFailed } from './raftify.js';

/** The number of pairs that snapshot and restore process before yielding to the event loop. */
const SLICE = 100;

/**
 * A command is the client's request line, and a snapshot is a list of `put` commands. The C, C++, Go, Java and Node.js
 * examples share this format, so you can mix them in one cluster. Keys and values are bytes, stored as latin1 strings
 * (one character per byte).
 */
const COMMAND = /^(?:put ([^ \0\n]+) ([^\0\n]*)|del ([^ \0\n]+))$/;

/** @typedef {import('./raftify.js').StateMachine} StateMachine */

/** @implements {StateMachine} */
export class Store {
  /** @type {Map<string, string>} */
  #pairs = new Map();

  /** @param {string} key */
  get(key) {
    return this.#pairs.get(key);
  }

  /** @param {Buffer} command */
  apply(command) {
    change(this.#pairs, command.toString('latin1'));
  }

  async snapshot() {
    // Copy the entries first, because new commands can be applied at each `await`.
    const pairs = [...this.#pairs];
    const pieces = [];
    for (let i = 0; i < pairs.length; i += SLICE) {
      const lines = pairs.slice(i, i + SLICE).map(([key, value]) => `put ${key} ${value}\n`);
      pieces.push(Buffer.from(lines.join(''), 'latin1'));
      await setImmediate();
    }
    return Buffer.concat(pieces);
  }

  /** @param {Buffer} state */
  async restore(state) {
    const pairs = new Map();
    let lines = 0;
    for (let from = 0, to; (to = state.indexOf('\n', from)) !== -1; from = to + 1) {
      change(pairs, state.toString('latin1', from, to));
      if (++lines % SLICE === 0) await setImmediate();
    }
    this.#pairs = pairs;
  }
}

/** @param {Map<string, string>} pairs @param {string} command */
function change(pairs, command) {
  const [whole, key, value, gone] = COMMAND.exec(command) ?? [];
  // The check is deterministic, so every node rejects the command. Any other exception from `apply` stops this node.
  if (whole === undefined) throw new CommandFailed('malformed command');
  if (gone === undefined) pairs.set(key, value);
  else pairs.delete(gone);
}
