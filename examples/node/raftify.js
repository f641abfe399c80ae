/**
 * Node.js bindings for include/raftify.h, built on koffi: a Raft node and a cluster client. This file does not depend
 * on the rest of the example, so you can copy it into your project.
 *
 * All nodes and clients of a thread share one event queue, for which one helper thread waits. The event loop then
 * drains the queue and calls the state machines (the "pull form" in raftify.h). Commands are applied on the same thread
 * that reads the state, so no locks are needed.
 *
 * Log indexes are numbers, which are exact up to 2^53. A node id can be larger: pass it as a BigInt. Statuses and
 * notices hold such integers as decimal strings, so that they stay exact and JSON.stringify accepts them.
 */
import { setImmediate } from 'node:timers';
import { Worker } from 'node:worker_threads';
import koffi from 'koffi';

const ABI_VERSION = 1;
/** The library to load: RAFTIFY_LIBRARY if set, otherwise its ABI-versioned name on the system's search path. */
const LIBRARY =
  process.env.RAFTIFY_LIBRARY ??
  (process.platform === 'darwin' ? `libraftify_capi.${ABI_VERSION}.dylib` : `libraftify_capi.so.${ABI_VERSION}`);

const [COMPLETION, APPLY, SNAPSHOT, RESTORE, NOTICE, LOG, CLOSED] = [1, 2, 3, 4, 5, 6, 7]; // RAFTIFY_EVENT_*
const DEFAULT = -2; // RAFTIFY_TIMEOUT_DEFAULT
const [EVENT, ENTRY] = [64, 48]; // sizes of raftify_event and raftify_entry on 64-bit systems
const CAPACITY = 256; // maximum events per drain; other event loop tasks run between drains
const PIECE = 1 << 20; // chunk size for reading a snapshot, in bytes
const WAIT_TIMEOUT = 500; // limits one wait for the queue, because process.exit() waits for its thread
const WAITER_START_TIMEOUT = 10_000; // how long the import waits for the helper thread, in milliseconds
const ENDED = '{"code":-24,"name":"Closed","message":"the node was closed","committed":false,"retryable":true}';

// raftify_node_start runs on a worker thread. koffi's default stack for async calls may be too small for a debug build
// of the library.
koffi.config({ async_stack_size: 1 << 20 });
const library = load();
const abi = library.func('uint32_t raftify_abi_version()')();
if (abi !== ABI_VERSION) {
  throw new Error(`${LIBRARY} has ABI ${abi}, raftify.js was made for ${ABI_VERSION}: take two that belong together`);
}

koffi.struct('raftify_peer', { id: 'uint64_t', addr: 'const char *', addr_len: 'size_t' });
koffi.disposable('raftify_text', 'str', library.func('void raftify_string_free(void *text)'));

/** The C functions, by name. */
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
    'int32_t raftify_node_start(void *runtime, void *queue, void *config, uint64_t id, const char *addr, size_t,' +
      'raftify_peer *peers, size_t, int32_t given, void *machine, _Out_ void **out, _Out_ void **error)',
    'uint64_t raftify_node_number(void *node)',
    'int32_t raftify_node_status(void *node, _Out_ raftify_text *out, void *len, _Out_ void **error)',
    'int32_t raftify_node_close(void *node, int64_t timeout)',
    'int32_t raftify_node_free(void *node)',
    'int32_t raftify_propose(void *node, uint64_t token, void *data, size_t, int64_t timeout, _Out_ void **error)',
    'int32_t raftify_read(void *node, uint64_t token, int64_t timeout, _Out_ void **error)',
    'int32_t raftify_snapshot(void *node, uint64_t token, int64_t timeout, _Out_ void **error)',
    'int32_t raftify_client_new_with(void *runtime, void *queue, void *config, const char *addrs, size_t, _Out_ void **out, _Out_ void **error)',
    'uint64_t raftify_client_number(void *client)',
    'int32_t raftify_client_withdraw(void *client, uint64_t token, void *error)',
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
/** Copies borrowed C memory into a Buffer. (koffi.decode would leak a few bytes per call.) */
const memcpy = koffi.load(null).func('void memcpy(void *to, void *from, size_t len)');

/** An error from the library: a rejected call, a failed request, or the reason why a node stopped. */
export class RaftifyError extends Error {
  /**
   * @param {string} json  in the format of raftify_error_json
   * @param {{ cause: unknown }} [options]
   */
  constructor(json, options) {
    const facts = JSON.parse(json);
    super(facts.message, options);
    this.name = 'RaftifyError';
    /** @type {string} "Timeout", "NotLeader", ... */
    this.code = facts.name;
    /** @type {boolean | null} Whether the command was committed, or null if the outcome is unknown. */
    this.committed = facts.committed;
    /** @type {boolean} Whether a retry is safe and may succeed: the request was definitely not executed. */
    this.retryable = facts.retryable;
    /** All fields of the error, as JSON. */
    this.json = json;
  }
}

/** Throw this from `apply` to reject a command. The proposer gets an error, and the node keeps running. */
export class CommandFailed extends Error {}

/**
 * The application's replicated state. All methods are called on the event loop, in log order.
 *
 * @typedef {object} StateMachine
 * @property {(command: Buffer) => Uint8Array | string | void} apply  Applies a committed command and returns its result
 *   for the proposer. It must be deterministic. Any exception other than CommandFailed stops this node.
 * @property {() => Uint8Array | Promise<Uint8Array>} snapshot  Serializes the state as of the call. Commands are still
 *   applied while a returned promise is pending, so copy the state before the first `await`.
 * @property {(state: Buffer) => void | Promise<void>} restore  Replaces the state with a snapshot.
 */

/** One member of a cluster. */
export class Node {
  #machine;
  /** @type {unknown} The native handle, or null once the node has stopped. */
  #node;
  /** @type {Map<number, { resolve: (event: Event) => void, reject: (error: unknown) => void }>} by token */
  #pending = new Map();
  #lastToken = 0;
  /** @type {Promise<unknown>} The latest snapshot write, which is awaited before the node is freed. */
  #writing = Promise.resolve();
  /** @type {{ cause: unknown } | undefined} The state machine's fatal error. Once set, no more commands are applied. */
  #fault;

  /**
   * @type {Promise<RaftifyError | null>} Resolves with the error that stopped the node, or null after a normal close.
   */
  closed;

  /** Use Node.start. @param {StateMachine} machine @param {{ [name: string]: any }} started */
  constructor(machine, { runtime, inbox, node, notify }) {
    this.#machine = machine;
    this.#node = node;
    this.closed = this.#run(inbox, notify).then((event) => this.#end(event, runtime));
  }

  /**
   * Starts a node. Resolves once it has restored its snapshot, if any, and is listening.
   *
   * @param {object} options
   * @param {number | bigint} options.id
   * @param {string} options.addr  the host:port that other members connect to
   * @param {{ id: number | bigint, addr: string }[]} [options.peers]  the initial members, including this node
   * @param {Record<string, string | number | boolean>} [options.settings]  such as log_dir; see raftify_config_set
   * @param {StateMachine} options.machine
   * @param {(event: object) => void} [options.notify]  callback for notices (such as leader changes) and log records
   */
  static async start({ id, addr, peers, settings = {}, machine, notify = () => {} }) {
    const [runtime, node] = [[null], [null]];
    const members = (peers ?? []).map((peer) => ({ ...peer, addr_len: Buffer.byteLength(peer.addr) }));
    const config = c.raftify_config_new();
    let inbox;
    try {
      for (const setting of Object.entries(settings)) call(c.raftify_config_set, config, ...setting.flatMap(text));
      call(c.raftify_runtime_new, runtime);
      const cluster = [id, ...text(addr), members, members.length, peers ? 1 : 0];
      inbox = await queue.subscribeAfter(async () => {
        await callInPool(c.raftify_node_start, runtime[0], queue.handle, config, ...cluster, null, node);
        return c.raftify_node_number(node[0]);
      });
    } catch (error) {
      await inPool(c.raftify_runtime_free, runtime[0]);
      throw error;
    } finally {
      c.raftify_config_free(config);
    }
    const started = new Node(machine, { runtime: runtime[0], inbox, node: node[0], notify });
    // A COMPLETION with token 0 signals that the node is ready.
    await new Promise((resolve, reject) => started.#pending.set(0, { resolve, reject }));
    return started;
  }

  /**
   * Proposes a command. Once it is committed and applied on this node, resolves with its log index and the result of
   * `apply`.
   * @param {Uint8Array} command
   * @param {{ timeout?: number }} [options]  in milliseconds; defaults to the request_timeout setting
   */
  async propose(command, { timeout = DEFAULT } = {}) {
    const { index, data } = await this.#request(c.raftify_propose, command, command.byteLength, timeout);
    return { index, result: data };
  }

  /**
   * Prepares a linearizable read. Resolves once the local state includes every write that any node acknowledged before
   * this call.
   * @param {{ timeout?: number }} [options]
   */
  async read({ timeout = DEFAULT } = {}) {
    await this.#request(c.raftify_read, timeout);
  }

  /** Takes a snapshot, unless nothing has changed since the last one. @param {{ timeout?: number }} [options] */
  async snapshot({ timeout = DEFAULT } = {}) {
    const { data } = await this.#request(c.raftify_snapshot, timeout);
    return parseExact(String(data));
  }

  /** Returns the node's role, term, indexes and peers. See raftify_node_status. */
  status() {
    const status = [null];
    call(c.raftify_node_status, this.#open(), status, null);
    return parseExact(String(status[0]));
  }

  /** Shuts down gracefully, and rejects pending requests that do not complete first. Returns the `closed` promise. */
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
      // Registering after the call is safe, because this thread drains the queue in a later event loop iteration. If
      // the library rejects the request, `call` throws and no completion follows.
      this.#pending.set(token, { resolve, reject });
    });
  }

  /** Dispatches events until the node stops. @param {Inbox} inbox @param {(event: object) => void} notify */
  async #run(inbox, notify) {
    for (;;) {
      for (const event of await inbox.take()) {
        if (event.kind === COMPLETION) this.#complete(event);
        else if (event.kind === APPLY) this.#apply(event);
        else if (event.kind === SNAPSHOT) this.#save(event);
        else if (event.kind === RESTORE) await this.#restore(event);
        else if (event.kind === CLOSED) return event;
        // Defer the callback, so that its exceptions do not propagate into this loop.
        else if (event.kind === NOTICE || event.kind === LOG) process.nextTick(notify, parseExact(String(event.data)));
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

  /** @param {Event} event  its data holds `count` raftify_entry structs, followed by the commands */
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
    // The status can be ignored: this fails only if the node is stopping, and CLOSED reports the reason.
    c.raftify_apply_done_packed(this.#node, token, packed, packed.length, null);
  }

  /** @param {Event} event */
  async #save({ token }) {
    if (this.#fault !== undefined) return;
    let failure = '';
    try {
      const made = this.#machine.snapshot();
      // Copy a synchronous result now: it may be the state machine's own buffer, which later commands modify.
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

  /** @param {Event} closed @param {unknown} runtime */
  async #end({ status, data }, runtime) {
    const node = this.#node;
    this.#node = null; // prevent further calls with the handle before freeing it
    await this.#writing.catch(() => {});
    await inPool(c.raftify_node_free, node);
    await inPool(c.raftify_runtime_free, runtime);
    const error = status === 0 ? null : new RaftifyError(String(data), this.#fault);
    // All requests have completed by now. Only Node.start may still be waiting.
    this.#pending.get(0)?.reject(error ?? new RaftifyError(ENDED));
    return error;
  }
}

/** A client that connects to a cluster without joining it. It finds the leader and follows leader changes. */
export class Client {
  // Freeing a client waits up to 300 ms for the cluster to close its session, so it must not take the whole pool.
  static #withSession = limitPoolCalls(2);
  static #withoutSession = limitPoolCalls(1);

  /** @type {unknown} The native handle, or null once the client is closed. */
  #client;
  /** @type {Map<number, { resolve: (event: Event) => void, reject: (error: unknown) => void }>} by token */
  #pending = new Map();
  #lastToken = 0;
  #hasSession;
  #ended;
  /** @type {Promise<void> | undefined} */
  #closing;

  /**
   * @param {string} addrs  the host:port of one or more members, comma-separated
   * @param {Record<string, string | number | boolean>} [settings]  see raftify_client_new_with
   */
  constructor(addrs, settings = {}) {
    const client = [null];
    const runtime = ClientRuntime.acquire();
    const config = c.raftify_config_new();
    try {
      for (const setting of Object.entries(settings)) call(c.raftify_config_set, config, ...setting.flatMap(text));
      call(c.raftify_client_new_with, runtime, queue.handle, config, ...text(addrs), client);
    } catch (error) {
      ClientRuntime.release();
      throw error;
    } finally {
      c.raftify_config_free(config);
    }
    this.#client = client[0];
    this.#hasSession = String(settings.session ?? false) !== 'false';
    this.#ended = this.#run(queue.subscribe(c.raftify_client_number(this.#client)));
  }

  /**
   * Proposes a command. Once it is committed and applied, resolves with the result from the leader's state machine.
   * @param {Uint8Array} command
   * @param {{ timeout?: number }} [options]  milliseconds
   */
  async propose(command, { timeout = DEFAULT } = {}) {
    const { data } = await this.#request(c.raftify_client_propose, command, command.byteLength, timeout);
    return data;
  }

  /** Runs a read-only query on any node. @param {Uint8Array} question @param {{ timeout?: number }} [options] */
  async query(question, { timeout = DEFAULT } = {}) {
    const { data } = await this.#request(c.raftify_client_query, question, question.byteLength, 0, null, timeout);
    return data;
  }

  /** Closes the client and rejects its pending requests. */
  close() {
    return (this.#closing ??= this.#close());
  }

  async #close() {
    const client = this.#client;
    this.#client = null;
    for (const token of this.#pending.keys()) c.raftify_client_withdraw(client, token, null);

    const inTurn = this.#hasSession ? Client.#withSession : Client.#withoutSession;
    await inTurn(c.raftify_client_free, client);
    await this.#ended;
    await ClientRuntime.release();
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

  /** Completes requests until the client is closed. @param {Inbox} inbox */
  async #run(inbox) {
    for (;;) {
      for (const event of await inbox.take()) {
        if (event.kind === CLOSED) return;
        const request = this.#pending.get(event.token);
        this.#pending.delete(event.token);
        if (event.status === 0) request?.resolve(event);
        else request?.reject(new RaftifyError(String(event.data)));
      }
    }
  }
}

/** The network thread that the open clients share. Each node has its own. */
class ClientRuntime {
  static #handle = [null];
  static #users = 0;

  static acquire() {
    if (this.#users === 0) call(c.raftify_runtime_new, this.#handle);
    this.#users++;
    return this.#handle[0];
  }

  static async release() {
    this.#users--;
    if (this.#users === 0) await inPool(c.raftify_runtime_free, this.#handle[0]);
  }
}

const [STARTING, READY, FAILED] = [0, 1, 2]; // the states of the helper thread

/**
 * The helper thread's program: for each message, it waits for an event, and replies.
 *
 * Waiting on libuv's pool would delay the file and DNS calls of the whole process, which has only four such threads.
 * koffi.node.poll needs no thread, but crashes the process if a worker that uses it is terminated.
 */
const WAITER = `
  const { parentPort, workerData } = require('node:worker_threads');
  const { url, library, queue, state } = workerData;
  try {
    const koffi = require('node:module').createRequire(url)('koffi');
    const wait = koffi.load(library).func('int32_t raftify_queue_wait(void *queue, int64_t timeout)');
    parentPort.on('message', () => parentPort.postMessage(wait(queue, ${WAIT_TIMEOUT})));
    Atomics.store(state, 0, ${READY});
  } catch {
    Atomics.store(state, 0, ${FAILED});
  }
  Atomics.notify(state, 0);
`;

/** Returns the helper thread, or null if it cannot start, as without --allow-worker. @param {unknown} queue */
function startWaiter(queue) {
  // It inherits neither the application's preloaded modules nor its standard streams.
  const isolation = { execArgv: [], env: {}, stdout: true, stderr: true };
  const state = new Int32Array(new SharedArrayBuffer(4));
  let waiter;
  try {
    const url = import.meta.url ?? __filename; // a CommonJS bundle has no import.meta
    waiter = new Worker(WAITER, { eval: true, workerData: { url, library: LIBRARY, queue, state }, ...isolation });
  } catch {
    return null;
  }
  waiter.unref();

  // koffi aborts the process if a thread is stopped while loading it, so the application must not exit before then.
  Atomics.wait(state, 0, STARTING, WAITER_START_TIMEOUT);
  return Atomics.load(state, 0) === READY ? waiter : null;
}

/** The event queue of this thread. It keeps the thread alive only while a node or client is open. */
class SharedQueue {
  /** @type {unknown} */
  handle;
  #waiter;
  #isWaiting = false;
  #buffer = Buffer.alloc(CAPACITY * EVENT);
  /** @type {Map<number, Inbox>} by source */
  #inboxes = new Map();
  /** @type {Set<Event[]>} For each node that is starting, the events whose source is not known yet. */
  #earlyEvents = new Set();

  constructor() {
    const handle = [null];
    call(c.raftify_queue_new, 0, null, null, null, handle);
    this.handle = handle[0];

    this.#waiter = startWaiter(this.handle);
    // A port delivers many messages in a row. The immediate lets timers and I/O run between two drains.
    this.#waiter?.on('message', () => setImmediate(() => this.#drain()));
    this.#waiter?.unref();
  }

  /** Returns an inbox for the events of a node or client, up to its CLOSED. @param {number} source */
  subscribe(source) {
    const inbox = new Inbox();
    this.#inboxes.set(source, inbox);
    this.#wait();
    return inbox;
  }

  /** Like `subscribe`, for a source whose events can precede its number. @param {() => Promise<number>} start */
  async subscribeAfter(start) {
    /** @type {Event[]} */
    const early = [];
    this.#earlyEvents.add(early);
    try {
      const source = await start();
      const inbox = this.subscribe(source);
      for (const event of early) if (event.source === source) this.#deliver(event);
      return inbox;
    } finally {
      this.#earlyEvents.delete(early);
    }
  }

  #wait() {
    if (this.#isWaiting) return;
    this.#isWaiting = true;
    if (this.#waiter === null) {
      inPool(c.raftify_queue_wait, this.handle, WAIT_TIMEOUT).then(() => this.#drain());
      return;
    }
    this.#waiter.ref();
    this.#waiter.postMessage(null);
  }

  #drain() {
    this.#isWaiting = false;
    const count = c.raftify_queue_drain(this.handle, this.#buffer, CAPACITY);
    for (let i = 0; i < count; i++) this.#deliver(eventAt(this.#buffer, i * EVENT));

    if (this.#inboxes.size > 0) this.#wait();
    else this.#waiter?.unref();
  }

  /** @param {Event} event */
  #deliver(event) {
    const inbox = this.#inboxes.get(event.source);
    if (inbox === undefined) {
      for (const early of this.#earlyEvents) early.push(event);
      return;
    }
    inbox.push(event);
    if (event.kind === CLOSED) this.#inboxes.delete(event.source);
  }
}

const queue = new SharedQueue();

/** The events that one node or client has yet to handle. A node that awaits a restore therefore delays no other. */
class Inbox {
  /** @type {Event[]} */
  #events = [];
  /** @type {(value?: unknown) => void} */
  #wake = () => {};

  /** @param {Event} event */
  push(event) {
    if (this.#events.push(event) === 1) this.#wake();
  }

  /** Waits for an event, and then removes and returns all of them. */
  async take() {
    if (this.#events.length === 0) await new Promise((resolve) => (this.#wake = resolve));
    return this.#events.splice(0);
  }
}

/**
 * @typedef {{ kind: number, source: number, token: number, index: number, status: number, count: number, data: Buffer }} Event
 */

/** Decodes a raftify_event and copies its data. @param {Buffer} bytes @param {number} at @returns {Event} */
function eventAt(bytes, at) {
  const data = Buffer.allocUnsafe(u64(bytes, at + 32));
  if (data.length > 0) memcpy(data, bytes.readBigUInt64LE(at + 24), data.length);
  const [kind, status, count] = [bytes.readInt32LE(at + 48), bytes.readInt32LE(at + 52), bytes.readUInt32LE(at + 56)];
  return { kind, source: u64(bytes, at + 40), token: u64(bytes, at), index: u64(bytes, at + 8), status, count, data };
}

/** Like JSON.parse, but an integer that a number could round becomes a string. @param {string} json */
function parseExact(json) {
  const quoted = json.replace(/"(?:[^"\\]|\\.)*"|-?\d[\d.eE+-]*/g, (token) => {
    const isLarge = /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token));
    return isLarge ? `"${token}"` : token;
  });
  return JSON.parse(quoted);
}

/** @param {Buffer} bytes @param {number} at */
const u64 = (bytes, at) => bytes.readUInt32LE(at) + bytes.readUInt32LE(at + 4) * 2 ** 32;

/** Converts a value to the (pointer, length) arguments for a UTF-8 string. @param {unknown} value */
const text = (value) => [String(value), Buffer.byteLength(String(value))];

/**
 * Calls a C function whose last parameter is `raftify_error **`. Throws a RaftifyError on failure.
 * @param {Function} f
 * @param {unknown[]} args
 */
function call(f, ...args) {
  const error = [null];
  check(f(...args, error), error);
}

/** Like `call`, but on a worker thread, for functions that may block. @param {any} f @param {unknown[]} args */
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

/** Runs a C function on libuv's thread pool. @param {any} f @param {unknown[]} args @returns {Promise<number>} */
function inPool(f, ...args) {
  return new Promise((resolve, reject) => {
    f.async(...args, (/** @type {unknown} */ failure, /** @type {number} */ status) => {
      args.length = 0; // this reference keeps the buffers from being garbage-collected during the call
      if (failure) reject(failure);
      else resolve(status);
    });
  });
}

/** Returns an `inPool` whose calls take turns on this many threads. @param {number} threads @returns {typeof inPool} */
function limitPoolCalls(threads) {
  const latest = Array(threads).fill(Promise.resolve());
  return (f, ...args) => {
    const run = () => inPool(f, ...args);
    const result = latest.shift().then(run, run);
    latest.push(result);
    return result;
  };
}

function load() {
  try {
    return koffi.load(LIBRARY);
  } catch (cause) {
    throw new Error(`${LIBRARY} cannot be loaded: install it, or say in RAFTIFY_LIBRARY where it is`, { cause });
  }
}
