// A node whose machine hands out its own memory as the snapshot, restarted again and again under load: what it comes back with is what was
// acknowledged. Run beside raftify.js.   node live_snapshot.mjs DIRECTORY ADDRESS
import { Node } from './raftify.js';

const [directory, addr] = process.argv.slice(2);

class Counter {
  count = Buffer.alloc(8);
  apply() {
    this.count.writeBigUInt64LE(this.count.readBigUInt64LE() + 1n);
  }
  snapshot() {
    return this.count;
  }
  restore(state) {
    this.count = Buffer.from(state);
  }
}

let acknowledged = 0;
for (let life = 0; life < 20; life++) {
  const machine = new Counter();
  const settings = { log_dir: directory, log_level: 'error', tick_interval: 0.02 };
  const node = await Node.start({ id: 1, addr, peers: [{ id: 1, addr }], settings, machine });
  await node.read();
  const found = Number(machine.count.readBigUInt64LE());
  if (found !== acknowledged) throw new Error(`life ${life}: ${acknowledged} were acknowledged, and it comes back with ${found}`);
  let over = false;
  const propose = async () => {
    for (; !over; acknowledged++) await node.propose(Buffer.from('one more'));
  };
  const proposers = Array.from({ length: 64 }, propose);
  for (let taken = 0; taken < 3; taken++) await node.snapshot();
  over = true;
  await Promise.all(proposers);
  await node.close();
}
console.log('as acknowledged');
