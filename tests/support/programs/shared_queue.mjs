// Scenarios for raftify.js: `node shared_queue.mjs SCENARIO ADDRESS...`. Each must end the process.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { closeSync, openSync } from 'node:fs';
import { readFile } from 'node:fs/promises';
import { isMainThread, parentPort, Worker, workerData } from 'node:worker_threads';

const [scenario, ...addrs] = isMainThread ? process.argv.slice(2) : workerData;
const { Client, Node } = scenario === 'only_workers_load_the_library' ? {} : await import('./raftify.js');
const patient = { request_timeout: 120 };

function start(slot, { id = 1, restore = () => {}, notify } = {}) {
  const addr = addrs[slot];
  const machine = { apply: (command) => command, snapshot: () => Buffer.from('state'), restore };
  const settings = { ...patient, log_dir: `data-${slot}` };
  return Node.start({ id, addr, peers: [{ id, addr }], settings, machine, notify });
}

async function echo(client, text) {
  assert.equal(String(await client.propose(Buffer.from(text))), text);
}

function spawn(name) {
  return new Worker(new URL(import.meta.url), { workerData: [name, ...addrs] });
}

const closeAll = (open) => Promise.all(open.map((one) => one.close()));

const scenarios = {
  // The pool has one thread, and a read of a FIFO holds it. Whatever else needs the pool would hang.
  async calls_need_no_thread_of_the_pool() {
    const nodes = await Promise.all([start(0), start(1)]);
    const workers = [spawn('echo_on_request'), spawn('echo_on_request')];
    const replies = () => Promise.all(workers.map((worker) => once(worker, 'message')));
    await replies();

    execFileSync('mkfifo', ['fifo']);
    const reading = readFile('fifo');
    const clients = Array.from({ length: 8 }, (_, i) => new Client(addrs[i % 2], patient));
    await Promise.all(Array.from({ length: 1000 }, (_, i) => echo(clients[i % 8], `call ${i}`)));
    for (const worker of workers) worker.postMessage(null);
    await replies();

    closeSync(openSync('fifo', 'w'));
    await reading;
    await closeAll([...clients, ...nodes]);
  },

  async a_slow_restore_delays_no_other_node_or_client() {
    const first = await start(0);
    await first.propose(Buffer.from('x'));
    await first.snapshot();
    await first.close();

    let restores = 0;
    const restore = async () => {
      const open = [await start(1), new Client(addrs[1], patient)];
      await echo(open[1], 'during the restore');
      await closeAll(open);
      restores++;
    };
    await (await start(0, { restore })).close();
    assert.equal(restores, 1);
  },

  async hundreds_of_clients_close_during_their_calls() {
    const clients = Array.from({ length: 300 }, (_, i) => new Client(addrs[0], { ...patient, session: i % 2 === 0 }));
    const closed = { code: 'Closed', committed: false };
    const calls = clients.map((client) => assert.rejects(echo(client, 'x'), closed));
    await Promise.all([...calls, closeAll(clients), closeAll(clients)]);
    await assert.rejects(echo(clients[0], 'x'), closed);
  },

  async failed_starts_leave_nothing_open() {
    assert.throws(() => new Client(''), { code: 'InvalidArgument' });
    const open = [await start(0), new Client(addrs[0], patient)];
    await assert.rejects(start(0), { name: 'RaftifyError' });
    await echo(open[1], 'x');
    await closeAll(open);
  },

  async only_workers_load_the_library() {
    for (let i = 0; i < 3; i++) {
      const worker = spawn('call_forever');
      await once(worker, 'message');
      await worker.terminate();
    }
    assert.deepEqual(await once(spawn('failed_starts_leave_nothing_open'), 'exit'), [0]);
  },

  async exit_ends_open_nodes_and_clients() {
    await start(0);
    await once(spawn('echo_on_request'), 'message');
    await echo(new Client(addrs[0], patient), 'x');
    process.exit(0);
  },

  async an_invalid_client_keeps_no_thread_alive() {
    assert.throws(() => new Client(addrs[0], { colour: 'blue' }), { code: 'InvalidConfig' });
  },

  async large_ids_stay_exact() {
    const id = 2n ** 62n + 1n;
    let notify;
    const leader = new Promise((resolve) => (notify = (event) => event.leader_id && resolve(event.leader_id)));
    const node = await start(0, { id, notify });
    assert.equal(await leader, String(id));
    assert.equal(node.status().node_id, String(id));
    assert.equal(typeof node.status().term, 'number');
    await node.close();
  },
};

const inWorkers = {
  async echo_on_request() {
    const client = new Client(addrs[0], patient);
    parentPort.postMessage('ready');
    await once(parentPort, 'message');
    await echo(client, 'from a worker');
    parentPort.postMessage('done');
    await client.close();
  },

  async call_forever() {
    const client = new Client(addrs[1]);
    for (;;) {
      await assert.rejects(client.query(Buffer.from('x'), { timeout: 0 }));
      parentPort.postMessage('called');
    }
  },
};

await (scenarios[scenario] ?? inWorkers[scenario])();
