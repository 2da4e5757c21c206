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
import { contribute } from './local-gradient.ts';

let engine: Engine | undefined;

await runRank(async (order, _, { rank, worldSize }) => {
  engine ??= openNativeEngine({ device: 'gpu', precision: 'float32' });
  const { exchange } = engine;
  if (exchange === undefined) throw new Error('this engine does not support device all-reduce');
  switch (order.kind) {
    case 'invite':
      return { kind: 'invited', uniqueId: exchange.invite() };
    case 'connect-gpus': {
      const watch = { cancelled: new Int32Array(new SharedArrayBuffer(4)), timeoutMs: order.timeoutMs };
      exchange.connect(order.uniqueId, { rank, worldSize }, watch);
      return { kind: 'constants', constants: calibrateDevices(engine, exchange, { rank, worldSize }) };
    }
    case 'time':
      return time(engine, exchange, order.plan, order.repeats, rank);
    case 'steps':
    case 'emulate':
    case 'build':
    case 'train':
    default:
      throw new Error(`the GPU all-reduce benchmark does not support the ${order.kind} command`);
  }
});

/** Bucket 0 is a barrier. The other buckets are interleaved and timed with CUDA events. */
function time(engine: Engine, exchange: DeviceAllReduce, plan: AllReducePlan, repeats: number, rank: number): FromRank {
  exchange.prepare(planDeviceAllReduce(plan, rank));
  const tensors = plan.buckets.map(({ elements }) => {
    const numbers = new Float32Array(elements);
    contribute(numbers, rank, 0, 1);
    return engine.upload(numbers, [elements], 'float32');
  });
  const sum = (bucket: number) => {
    exchange.start(bucket, tensors[bucket]!, 0);
    exchange.join(bucket);
  };
  const timed = plan.buckets.slice(1).map(({ id }) => {
    sum(id);
    const digest = createHash('sha256')
      .update(engine.read(tensors[id]!) as Float32Array)
      .digest('hex');
    return { id, digest, seconds: [] as number[], cpuSeconds: 0 };
  });
  for (let i = 0; i < repeats; i++)
    for (const one of timed) {
      sum(0);
      const cpu = process.cpuUsage();
      const started = engine.mark();
      sum(one.id);
      one.seconds.push(engine.between(started, engine.mark()) / 1000);
      const { user, system } = process.cpuUsage(cpu);
      one.cpuSeconds += (user + system) / 1e6;
    }
  exchange.check();
  engine.clearMarks();
  for (const tensor of tensors) engine.free(tensor);
  return { kind: 'timed', buckets: timed.map(({ digest, seconds, cpuSeconds }) => ({ digest, seconds, cpuSeconds })) };
}
