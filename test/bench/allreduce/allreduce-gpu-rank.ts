/** Process entry point for one rank of the GPU all-reduce benchmark. */
import { createHash } from 'node:crypto';
import { planDeviceAllReduce } from '../../../worker/communication/device/plan.ts';
import type { AllReducePlan } from '../../../worker/communication/types.ts';
import { calibrateDevices } from '../../../worker/engine/calibrate-devices.ts';
import type { DeviceAllReduce } from '../../../worker/engine/device-all-reduce.ts';
import type { Engine } from '../../../worker/engine/engine.ts';
import { openNativeEngine } from '../../../worker/engine/native/open.ts';
import { runRank } from '../rank-main.ts';
import type { FromRank } from '../rank-messages.ts';
import { fillLocalGradient } from './reference.ts';

let engine: Engine | undefined;

await runRank(async (command, _, { rank, worldSize }) => {
  engine ??= openNativeEngine({ device: 'gpu', precision: 'float32' });
  const { allReduce } = engine;
  if (allReduce === undefined) throw new Error('this engine does not support device all-reduce');
  switch (command.kind) {
    case 'get-unique-id':
      return { kind: 'unique-id', uniqueId: allReduce.getUniqueId() };
    case 'connect-gpus': {
      const watch = { cancelled: new Int32Array(new SharedArrayBuffer(4)), timeoutMs: command.timeoutMs };
      allReduce.connect(command.uniqueId, { rank, worldSize }, watch);
      return { kind: 'constants', constants: calibrateDevices(engine, allReduce, { rank, worldSize }) };
    }
    case 'time':
      return time(engine, allReduce, command.plan, command.repeats, rank);
    case 'steps':
    case 'emulate':
    case 'build':
    case 'train':
    default:
      throw new Error(`the GPU all-reduce benchmark does not support the ${command.kind} command`);
  }
});

/** Bucket 0 is a barrier. The other buckets are interleaved and timed with CUDA events. */
function time(
  engine: Engine,
  allReduce: DeviceAllReduce,
  plan: AllReducePlan,
  repeats: number,
  rank: number,
): FromRank {
  allReduce.prepare(planDeviceAllReduce(plan, rank));
  const tensors = plan.buckets.map(({ elements }) => {
    const numbers = new Float32Array(elements);
    fillLocalGradient(numbers, rank, 0, 1);
    return engine.upload(numbers, [elements], 'float32');
  });
  const reduce = (bucket: number) => {
    allReduce.start(bucket, tensors[bucket]!, 0);
    allReduce.join(bucket);
  };
  const timed = plan.buckets.slice(1).map(({ id }) => {
    reduce(id);
    const digest = createHash('sha256')
      .update(engine.read(tensors[id]!) as Float32Array)
      .digest('hex');
    return { id, digest, seconds: [] as number[], cpuSeconds: 0 };
  });
  for (let i = 0; i < repeats; i++)
    for (const one of timed) {
      reduce(0);
      const cpu = process.cpuUsage();
      const started = engine.mark();
      reduce(one.id);
      one.seconds.push(engine.between(started, engine.mark()) / 1000);
      const { user, system } = process.cpuUsage(cpu);
      one.cpuSeconds += (user + system) / 1e6;
    }
  allReduce.check();
  engine.clearMarks();
  for (const tensor of tensors) engine.free(tensor);
  return { kind: 'timed', buckets: timed.map(({ digest, seconds, cpuSeconds }) => ({ digest, seconds, cpuSeconds })) };
}
