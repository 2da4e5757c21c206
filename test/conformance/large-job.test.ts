import assert from 'node:assert/strict';
import { manifest, Rig } from './rig.ts';

const jobOf = (replicas: number) =>
  manifest('large', {
    workers: { replicas, resourceName: 'nvidia.com/gpu' },
    training: { program: { builtin: 'mnist' }, globalBatchSize: 4 * replicas, steps: 3 },
  });
const timeoutMs = 50_000;

describe('a large job', () => {
  let rig: Rig;

  beforeEach(async () => {
    rig = await Rig.start();
    await rig.startOperator();
  });

  afterEach(() => rig.close());

  it('gets its pods created and deleted over several reconciles', async () => {
    await rig.apply(jobOf(150));
    await rig.until('all pods', () => rig.status('large')?.workers?.created === 150, timeoutMs);
    await rig.edit('large', { suspend: true });
    await rig.until('no pods', () => rig.pods().length === 0, timeoutMs);
    assert.equal(rig.status('large')?.attempt, 1);
  });

  it('gets no more pods once it is suspended', async () => {
    await rig.apply(jobOf(1000));
    await rig.until('the first pod', () => rig.pods().length > 0, timeoutMs);
    await rig.edit('large', { suspend: true });
    const atSuspend = (await rig.list('pods')).length;
    let peak = 0;
    const isSuspended = () => {
      peak = Math.max(peak, rig.pods().length);
      return rig.status('large')?.phase === 'Suspended' && rig.pods().length === 0;
    };
    await rig.until('the suspension', isSuspended, timeoutMs);
    assert.ok(peak <= atSuspend + 64, `${atSuspend} pods at the suspend, ${peak} later`);
  });
});
