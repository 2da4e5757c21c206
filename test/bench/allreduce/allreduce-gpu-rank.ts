/** Process entry point for one rank of the GPU all-reduce benchmark. */
import { createHash } from 'node:crypto';
import { planDeviceAllReduce } from '../../../worker/communication/device/plan.ts';
import type { AllReducePlan } from '../../../worker/communication/types.ts';
import { calibrateDevices } from '../../../worker/engine/calibrate-devices.ts';
import { NcclAllReduce } from '../../../worker/engine/xla/nccl/all-reduce.ts';
import { accessThroughXla } from '../../../worker/engine/xla/nccl/testing/buffer-access.ts';
import { openPjrtClient } from '../../../worker/engine/xla/pjrt/open.ts';
import { runRank } from '../rank-main.ts';
import type { FromRank } from '../rank-messages.ts';
import { fillLocalGradient } from './reference.ts';

const client = openPjrtClient('gpu', process.env);
const allReduce = new NcclAllReduce(client);

await runRank(async (command, _, { rank, worldSize }) => {
  switch (command.kind) {
    case 'get-unique-id':
      return { kind: 'unique-id', uniqueId: allReduce.getUniqueId() };
    case 'connect-gpus': {
      const watch = { cancelled: new Int32Array(new SharedArrayBuffer(4)), timeoutMs: command.timeoutMs };
      allReduce.connect(command.uniqueId, { rank, worldSize }, watch);
      return { kind: 'constants', constants: calibrateDevices(client, allReduce, { rank, worldSize }) };
    }
    case 'time':
      return time(command.plan, command.repeats, rank);
    case 'steps':
    case 'emulate':
    case 'build':
    case 'warm-up':
    case 'train':
    default:
      throw new Error(`the GPU all-reduce benchmark does not support the ${command.kind} command`);
  }
});

/** Bucket 0 is a barrier. The other buckets are interleaved and timed with CUDA events. */
function time(plan: AllReducePlan, repeats: number, rank: number): FromRank {
  allReduce.prepare(planDeviceAllReduce(plan, rank));
  const access = accessThroughXla(client);
  const tensors = allReduce.allocate(plan.buckets.map(({ elements }) => ({ type: 'f32', shape: [elements] })));
  for (const [at, { elements }] of plan.buckets.entries()) {
    const gradient = new Float32Array(elements);
    fillLocalGradient(gradient, rank, 0, 1);
    access.write(tensors[at]!, new Uint8Array(gradient.buffer));
  }
  const reduce = (bucket: number) => {
    allReduce.start(bucket, tensors[bucket]!, 0);
    allReduce.join(bucket);
  };
  const timed = plan.buckets.slice(1).map(({ id }) => {
    reduce(id);
    const digest = createHash('sha256').update(access.read(tensors[id]!)).digest('hex');
    return { id, digest, seconds: [] as number[], cpuSeconds: 0 };
  });
  for (let i = 0; i < repeats; i++)
    for (const one of timed) {
      reduce(0);
      const cpu = process.cpuUsage();
      const started = client.mark();
      reduce(one.id);
      one.seconds.push(client.between(started, client.mark()) / 1000);
      const { user, system } = process.cpuUsage(cpu);
      one.cpuSeconds += (user + system) / 1e6;
    }
  allReduce.check();
  client.clearMarks();
  return { kind: 'timed', buckets: timed.map(({ digest, seconds, cpuSeconds }) => ({ digest, seconds, cpuSeconds })) };
}
