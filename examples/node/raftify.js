/**
 * A Raft node and a client of a cluster for Node.js, over include/raftify.h and koffi. Made to be copied: nothing in here knows the example.
 *
 * The event loop is never blocked: a thread of libuv's pool waits for the node's queue, then the loop drains it and calls
 * the state machine (the header's pull form). Commands are applied on the thread that reads the state: nothing needs a lock.
 *
 * Numbers of 64 bits are plain numbers here: exact up to 2^53, which no index of a log gets to.
 */
import koffi from 'koffi';

const ABI_VERSION = 1;
/** By its ABI name, as `make install` leaves it where the system looks for libraries. */
const LIBRARY =
  process.env.RAFTIFY_LIBRARY ??
  (process.platform === 'darwin' ? `libraftify_capi.${ABI_VERSION}.dylib` : `libraftify_capi.so.${ABI_VERSION}`);

const [COMPLETION, APPLY, SNAPSHOT, RESTORE, NOTICE, LOG, CLOSED] = [1, 2, 3, 4, 5, 6, 7]; // RAFTIFY_EVENT_*
const DEFAULT = -2; // RAFTIFY_TIMEOUT_DEFAULT
const [EVENT, ENTRY] = [64, 48]; // sizes of raftify_event and raftify_entry on 64-bit systems
const CAPACITY = 256; // records of one drain; the loop has its turn between two
const PIECE = 1 << 20; // bytes of a snapshot that are read at a time
const ENDED = '{"code":-24,"name":"Closed","message":"the node was closed","committed":false,"retryable":true}';

// A node is started on a thread of the pool. koffi gives such calls 256 KiB of stack, which is little for a library that is not optimised.
koffi.config({ async_stack_size: 1 << 20 });
const library = load();
const abi = library.func('uint32_t raftify_abi_version()')();
if (abi !== ABI_VERSION) {
  throw new Error(`${LIBRARY} has ABI ${abi}, raftify.js was made for ${ABI_VERSION}: take two that belong together`);
}

koffi.struct('raftify_peer', { id: 'uint64_t', addr: 'const char *', addr_len: 'size_t' });
koffi.disposable('raftify_text', 'str', library.func('void raftify_string_free(void *text)'));

/** The functions of the header, by their names. */
const c = Object.fromEntries(
  [
    'const char *raftify_error_json(void *error)',
    'void raftify_error_free(void *error)',
    'void *raftify_config_new()',
    'int32_t raftify_config_set(void *config, const char *name, size_t, const char *value, size_t, _Out_ void **error)',
    'void raftify_config_free(void *config)',
    'int32_t raftify_runtime_new(_Out_ void **out, _Out_ void **error)',
    'int32_t raftify_runtime_free(void *runtime)',
    'int32_t raftify_queue_new(int32_t kind, void *, void *, void *, _Out_ void **out, _Out_ void **error)',
    'int32_t raftify_queue_wait(void *queue, int64_t timeout)',
    'size_t raftify_queue_drain(void *queue, void *out, size_t capacity)',
    'int32_t raftify_queue_free(void *queue)',
    'int32_t raftify_node_start(void *runtime, void *queue, void *config, uint64_t id, const char *addr, size_t,' +
      'raftify_peer *peers, size_t, int32_t given, void *machine, _Out_ void **out, _Out_ void **error)',
    'int32_t raftify_node_status(void *node, _Out_ raftify_text *out, void *len, _Out_ void **error)',
    'int32_t raftify_node_close(void *node, int64_t timeout)',
    'int32_t raftify_node_free(void *node)',
    'int32_t raftify_propose(void *node, uint64_t token, void *data, size_t, int64_t timeout, _Out_ void **error)',
    'int32_t raftify_read(void *node, uint64_t token, int64_t timeout, _Out_ void **error)',
    'int32_t raftify_snapshot(void *node, uint64_t token, int64_t timeout, _Out_ void **error)',
    'int32_t raftify_client_new_with(void *runtime, void *queue, void *config, const char *addrs, size_t, _Out_ void **out, _Out_ void **error)',
    'int32_t raftify_client_free(void *client)',
    'int32_t raftify_client_propose(void *client, uint64_t token, void *data, size_t, int64_t timeout, _Out_ void **error)',
    'int32_t raftify_client_query(void *client, uint64_t token, void *data, size_t, uint64_t not_before, void *seen, int64_t timeout,' +
      '_Out_ void **error)',
    'int32_t raftify_apply_done_packed(void *node, uint64_t request, void *outcomes, size_t, void *error)',
    'int32_t raftify_snapshot_chunk(void *node, uint64_t request, void *data, size_t, _Out_ void **error)',
    'int32_t raftify_snapshot_done(void *node, uint64_t request, int32_t failed, const char *, size_t, void *error)',
    'int32_t raftify_restore_read(void *node, uint64_t request, uint64_t at, void *, size_t, _Out_ size_t *, _Out_ void **)',
    'int32_t raftify_restore_done(void *node, uint64_t request, void *error)',
    'int32_t raftify_machine_failed(void *node, uint64_t request, uint64_t index, const char *, size_t, void *error)',
  ].map((declaration) => [/\w+(?=\()/.exec(declaration)?.[0], library.func(declaration)]),
);
/** Copies what is borrowed. (koffi.decode would keep a few bytes of each call for ever.) */
const memcpy = koffi.load(null).func('void memcpy(void *to, void *from, size_t len)');

/** What the library refused, or what became of a request. */
export class RaftifyError extends Error {
  /** @param {string} json  as of raftify_error_json @param {{ cause: unknown }} [options] */
  constructor(json, options) {
    const facts = JSON.parse(json);
    super(facts.message, options);
    this.name = 'RaftifyError';
    /** @type {string} "Timeout", "NotLeader", ... */
    this.code = facts.name;
    /** @type {boolean | null} Whether the command is in the log for good; null: nobody can say. */
    this.committed = facts.committed;
    /** @type {boolean} It certainly was not done, and trying again can help. */
    this.retryable = facts.retryable;
    /** All there is to know of it. */
    this.json = json;
  }
}

/** For `apply` to throw where a command makes no sense: its proposer hears of it, and the cluster goes on. */
export class CommandFailed extends Error {}

/**
 * The program's state. All is called on the event loop, in the order of the log.
 *
 * @typedef {object} StateMachine
 * @property {(command: Buffer) => Uint8Array | string | void} apply  Returns the result for the proposer. Has to come to the
 *   same on every node. Whatever it throws but a CommandFailed is a fault of this node, and stops it.
 * @property {() => Uint8Array | Promise<Uint8Array>} snapshot  The state as it is when called. While a promise is pending,
 *   commands are applied: what it brings must be a copy, which they do not change.
 * @property {(state: Buffer) => void | Promise<void>} restore  Replaces the state.
 */

/** One member of a cluster. */
export class Node {
  #machine;
  /** @type {unknown} null once it has ended */
  #node;
  /** @type {Map<number, { resolve: (event: Event) => void, reject: (error: unknown) => void }>} by token */
  #pending = new Map();
  #lastToken = 0;
  /** @type {Promise<unknown>} The newest call that writes a snapshot. */
  #writing = Promise.resolve();
  /** @type {{ cause: unknown } | undefined} What the machine threw. Nothing is asked of it any more. */
  #fault;

  /** @type {Promise<RaftifyError | null>} Resolves when the node has ended: with the reason, or null after `close`. */
  closed;

  /** Use Node.start. @param {StateMachine} machine @param {{ [name: string]: any }} started */
  constructor(machine, { runtime, queue, node, notify }) {
    this.#machine = machine;
    this.#node = node;
    this.closed = this.#run(queue, notify).then((event) => this.#end(event, queue, runtime));
  }

  /**
   * Starts a node and waits until it serves.
   *
   * @param {object} options
   * @param {number} options.id
   * @param {string} options.addr  host:port that the other members dial
   * @param {{ id: number, addr: string }[]} [options.peers]  the members that the cluster begins with, this one included
   * @param {Record<string, string | number | boolean>} [options.settings]  log_dir and others: raftify_config_set in the header
   * @param {StateMachine} options.machine
   * @param {(event: object) => void} [options.notify]  gets what nobody asked for: notices, and lines for the log
   */
  static async start({ id, addr, peers, settings = {}, machine, notify = () => {} }) {
    const [runtime, queue, node] = [[null], [null], [null]];
    const members = (peers ?? []).map((peer) => ({ ...peer, addr_len: Buffer.byteLength(peer.addr) }));
    const config = c.raftify_config_new();
    try {
      for (const setting of Object.entries(settings)) call(c.raftify_config_set, config, ...setting.flatMap(text));
      call(c.raftify_runtime_new, runtime);
      call(c.raftify_queue_new, 0, null, null, null, queue);
      const cluster = [members, members.length, peers ? 1 : 0];
      await callInPool(c.raftify_node_start, runtime[0], queue[0], config, id, ...text(addr), ...cluster, null, node);
    } catch (error) {
      c.raftify_queue_free(queue[0]);
      await inPool(c.raftify_runtime_free, runtime[0]);
      throw error;
    } finally {
      c.raftify_config_free(config);
    }
    const started = new Node(machine, { runtime: runtime[0], queue: queue[0], node: node[0], notify });
    // A COMPLETION of token 0 says that it serves.
    await new Promise((resolve, reject) => started.#pending.set(0, { resolve, reject }));
    return started;
  }

  /**
   * Puts a command into the log. Resolves when a majority has it on disk and it is applied here, with what `apply` returned.
   * @param {Uint8Array} command
   * @param {{ timeout?: number }} [options]  milliseconds; the setting request_timeout, if not given
   */
  async propose(command, { timeout = DEFAULT } = {}) {
    const { index, data } = await this.#request(c.raftify_propose, command, command.byteLength, timeout);
    return { index, result: data };
  }

  /** Afterwards the state here has all that was answered anywhere before the call. @param {{ timeout?: number }} [options] */
  async read({ timeout = DEFAULT } = {}) {
    await this.#request(c.raftify_read, timeout);
  }

  /** Takes a snapshot now. @param {{ timeout?: number }} [options] */
  async snapshot({ timeout = DEFAULT } = {}) {
    const { data } = await this.#request(c.raftify_snapshot, timeout);
    return JSON.parse(String(data));
  }

  /** Role, term, indexes, peers: see raftify_node_status. */
  status() {
    const status = [null];
    call(c.raftify_node_status, this.#open(), status, null);
    return JSON.parse(String(status[0]));
  }

  /** Ends it in order; requests that are pending end with an error. Resolves as `closed` does. */
  close() {
    if (this.#node !== null) c.raftify_node_close(this.#node, DEFAULT);
    return this.closed;
  }

  #open() {
    if (this.#node === null) throw new RaftifyError(ENDED);
    return this.#node;
  }

  /** @param {Function} submit @param {unknown[]} args @returns {Promise<Event>} */
  #request(submit, ...args) {
    return new Promise((resolve, reject) => {
      const token = ++this.#lastToken;
      call(submit, this.#open(), token, ...args);
      // Soon enough: this thread drains, in a later turn of the loop. One that was refused has no completion.
      this.#pending.set(token, { resolve, reject });
    });
  }

  /** Serves the node until it has ended. @param {unknown} queue @param {(event: object) => void} notify */
  async #run(queue, notify) {
    const events = Buffer.alloc(CAPACITY * EVENT);
    for (;;) {
      // Not for ever: process.exit() waits for the threads of the pool.
      await inPool(c.raftify_queue_wait, queue, 500);
      const end = c.raftify_queue_drain(queue, events, CAPACITY) * EVENT;
      for (let at = 0; at < end; at += EVENT) {
        const event = eventAt(events, at);
        if (event.kind === COMPLETION) this.#complete(event);
        else if (event.kind === APPLY) this.#apply(event);
        else if (event.kind === SNAPSHOT) this.#save(event);
        else if (event.kind === RESTORE) await this.#restore(event);
        else if (event.kind === CLOSED) return event;
        // Later, so that what it throws does not end up here.
        else if (event.kind === NOTICE || event.kind === LOG) process.nextTick(notify, JSON.parse(String(event.data)));
      }
    }
  }

  /** @param {Event} event */
  #complete(event) {
    const request = this.#pending.get(event.token);
    this.#pending.delete(event.token);
    if (event.status === 0) request?.resolve(event);
    else request?.reject(new RaftifyError(String(event.data)));
  }

  /** @param {Event} event  its data: `count` times raftify_entry, then the commands */
  #apply({ token, count, data }) {
    if (this.#fault !== undefined) return;
    const outcomes = [];
    for (let at = 0; at < count * ENTRY; at += ENTRY) {
      const index = data.readBigUInt64LE(at);
      const offset = u64(data, at + 24);
      const command = data.subarray(offset, offset + data.readUInt32LE(at + 32));
      const wanted = data.readUInt32LE(at + 36);
      let failed = 0;
      let result;
      try {
        result = Buffer.from(this.#machine.apply(command) ?? '');
      } catch (error) {
        if (!(error instanceof CommandFailed)) return this.#fail(token, index, error);
        failed = 1;
        result = Buffer.from(error.message);
      }
      if (wanted || failed) {
        const head = Buffer.allocUnsafe(16);
        head.writeBigUInt64LE(index);
        head.writeUInt32LE(failed, 8);
        head.writeUInt32LE(result.length, 12);
        outcomes.push(head, result);
      }
    }
    const packed = Buffer.concat(outcomes);
    // As all answers, refused only by a node that is ending: CLOSED says why.
    c.raftify_apply_done_packed(this.#node, token, packed, packed.length, null);
  }

  /** @param {Event} event */
  async #save({ token }) {
    if (this.#fault !== undefined) return;
    let failure = '';
    try {
      const made = this.#machine.snapshot();
      // Copied now: the machine may hand out its own memory, and the commands that follow change it.
      const state = made instanceof Uint8Array ? Buffer.from(made) : await made;
      await (this.#writing = callInPool(c.raftify_snapshot_chunk, this.#node, token, state, state.byteLength));
    } catch (error) {
      failure = String(error);
    }
    const failed = failure === '' ? 0 : 1;
    await (this.#writing = inPool(c.raftify_snapshot_done, this.#node, token, failed, ...text(failure), null));
  }

  /** @param {Event} event */
  async #restore({ token, index }) {
    try {
      const pieces = [];
      const read = [0];
      for (let at = 0; ; at += read[0]) {
        const piece = Buffer.allocUnsafe(PIECE);
        await callInPool(c.raftify_restore_read, this.#node, token, at, piece, PIECE, read);
        if (read[0] === 0) break;
        pieces.push(piece.subarray(0, read[0]));
      }
      await this.#machine.restore(Buffer.concat(pieces));
      c.raftify_restore_done(this.#node, token, null);
    } catch (error) {
      this.#fail(token, index, error);
    }
  }

  /** @param {number} request @param {number | bigint} index @param {unknown} cause */
  #fail(request, index, cause) {
    this.#fault = { cause };
    c.raftify_machine_failed(this.#node, request, index, ...text(cause), null);
  }

  /** @param {Event} closed @param {unknown} queue @param {unknown} runtime */
  async #end({ status, data }, queue, runtime) {
    const node = this.#node;
    this.#node = null; // nothing may use it while it is freed
    await this.#writing.catch(() => {});
    await inPool(c.raftify_node_free, node);
    c.raftify_queue_free(queue);
    await inPool(c.raftify_runtime_free, runtime);
    const error = status === 0 ? null : new RaftifyError(String(data), this.#fault);
    // Every request has had its answer; what may still wait is Node.start.
    this.#pending.get(0)?.reject(error ?? new RaftifyError(ENDED));
    return error;
  }
}

/** A client of a cluster, which is not a member itself. It finds the leader, and follows it. */
export class Client {
  /** @type {unknown} null once it is closed */
  #client;
  /** @type {Map<number, { resolve: (event: Event) => void, reject: (error: unknown) => void }>} by token */
  #pending = new Map();
  #lastToken = 0;
  #ended;

  /**
   * @param {string} addrs  host:port of one or more members, with commas between them
   * @param {Record<string, string | number | boolean>} [settings]  those of raftify_client_new_with
   */
  constructor(addrs, settings = {}) {
    const [runtime, queue, client] = [[null], [null], [null]];
    const config = c.raftify_config_new();
    try {
      for (const setting of Object.entries(settings)) call(c.raftify_config_set, config, ...setting.flatMap(text));
      call(c.raftify_runtime_new, runtime);
      call(c.raftify_queue_new, 0, null, null, null, queue);
      call(c.raftify_client_new_with, runtime[0], queue[0], config, ...text(addrs), client);
    } catch (error) {
      c.raftify_queue_free(queue[0]);
      c.raftify_runtime_free(runtime[0]);
      throw error;
    } finally {
      c.raftify_config_free(config);
    }
    this.#client = client[0];
    this.#ended = this.#run(queue[0], runtime[0]);
  }

  /**
   * Puts a command into the log. Resolves with what the leader's state machine returned for it.
   * @param {Uint8Array} command
   * @param {{ timeout?: number }} [options]  milliseconds
   */
  async propose(command, { timeout = DEFAULT } = {}) {
    const { data } = await this.#request(c.raftify_client_propose, command, command.byteLength, timeout);
    return data;
  }

  /** Asks the cluster's state machine. @param {Uint8Array} question @param {{ timeout?: number }} [options] */
  async query(question, { timeout = DEFAULT } = {}) {
    const { data } = await this.#request(c.raftify_client_query, question, question.byteLength, 0, null, timeout);
    return data;
  }

  /** Ends the client, and requests that are pending with an error. */
  async close() {
    const client = this.#client;
    this.#client = null;
    await inPool(c.raftify_client_free, client);
    await this.#ended;
  }

  /** @param {Function} submit @param {unknown[]} args @returns {Promise<Event>} */
  #request(submit, ...args) {
    return new Promise((resolve, reject) => {
      if (this.#client === null) throw new RaftifyError(ENDED);
      const token = ++this.#lastToken;
      call(submit, this.#client, token, ...args);
      this.#pending.set(token, { resolve, reject });
    });
  }

  /** @param {unknown} queue @param {unknown} runtime */
  async #run(queue, runtime) {
    const events = Buffer.alloc(CAPACITY * EVENT);
    for (let last = 0; last !== CLOSED; ) {
      await inPool(c.raftify_queue_wait, queue, 500);
      const end = c.raftify_queue_drain(queue, events, CAPACITY) * EVENT;
      for (let at = 0; at < end; at += EVENT) {
        const event = eventAt(events, at);
        const request = this.#pending.get(event.token);
        this.#pending.delete(event.token);
        if (event.status === 0) request?.resolve(event);
        else request?.reject(new RaftifyError(String(event.data)));
        last = event.kind;
      }
    }
    c.raftify_queue_free(queue);
    await inPool(c.raftify_runtime_free, runtime);
  }
}

/** @typedef {{ kind: number, token: number, index: number, status: number, count: number, data: Buffer }} Event */

/** Reads a raftify_event. @param {Buffer} bytes @param {number} at @returns {Event} */
function eventAt(bytes, at) {
  const data = Buffer.allocUnsafe(u64(bytes, at + 32));
  if (data.length > 0) memcpy(data, bytes.readBigUInt64LE(at + 24), data.length);
  const [kind, status, count] = [bytes.readInt32LE(at + 48), bytes.readInt32LE(at + 52), bytes.readUInt32LE(at + 56)];
  return { kind, token: u64(bytes, at), index: u64(bytes, at + 8), status, count, data };
}

/** @param {Buffer} bytes @param {number} at */
const u64 = (bytes, at) => bytes.readUInt32LE(at) + bytes.readUInt32LE(at + 4) * 2 ** 32;

/** Text as pointer and length. @param {unknown} value */
const text = (value) => [String(value), Buffer.byteLength(String(value))];

/** Calls a function that ends with `raftify_error **`, and throws what that gets. @param {Function} f @param {unknown[]} args */
function call(f, ...args) {
  const error = [null];
  check(f(...args, error), error);
}

/** The same for one that may block. @param {any} f @param {unknown[]} args */
async function callInPool(f, ...args) {
  const error = [null];
  check(await inPool(f, ...args, error), error);
}

/** @param {number} status @param {unknown[]} error */
function check(status, [error]) {
  if (status === 0) return;
  const json = c.raftify_error_json(error);
  c.raftify_error_free(error);
  throw new RaftifyError(json);
}

/** Runs a function on a thread of the pool. @param {any} f @param {unknown[]} args @returns {Promise<number>} */
function inPool(f, ...args) {
  return new Promise((resolve, reject) => {
    f.async(...args, (/** @type {unknown} */ failure, /** @type {number} */ status) => {
      args.length = 0; // held until now: the thread used the buffers among them
      if (failure) reject(failure);
      else resolve(status);
    });
  });
}

function load() {
  try {
    return koffi.load(LIBRARY);
  } catch (cause) {
    throw new Error(`${LIBRARY} cannot be loaded: install it, or say in RAFTIFY_LIBRARY where it is`, { cause });
  }
}
