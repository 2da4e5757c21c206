import assert from 'node:assert/strict';
import { updateSeconds } from '../../worker/compile/budget/estimate.ts';
import { hostBytes } from '../../worker/compile/build.ts';
import { timeOfUpdate } from '../../worker/compile/update-operations.ts';
import { assertFitsItsPool, largeJobs, type PublishedJob, planExample } from '../gpu/examples.ts';

describe("README's job on 32 H100 @integration", function () {
  this.timeout(600_000);

  /** Asserts that it fits the GPU, and that a pod's request for 80Gi is enough. Its time is that at 25 Gbit/s. */
  async function plan(more: object, job: PublishedJob = largeJobs["README's 8B job with float32 gradients"]) {
    const { planned, target } = await planExample({ ...job, parameters: { ...job.parameters, ...more } });
    assertFitsItsPool(planned, target);
    const { update, machine, memoryAccount } = planned;
    const podGiB = (8 * hostBytes(planned, 32)) / 2 ** 30;
    assert.ok(podGiB < 80, `${podGiB} GiB of host memory`);
    const seconds = updateSeconds(timeOfUpdate([{ weight: 1, update }], machine));
    return { ...update, seconds, podGiB, shareOfBudget: memoryAccount!.peakBytes / machine.deviceBytes };
  }

  it('crosses the network once per update, and leaves a tenth of its budget', async () => {
    const { sharding, seconds, shareOfBudget } = await plan({});
    // Three quarters of 4 bytes per gradient and 2 per weight leave each node.
    const linkSeconds = (0.75 * 6 * 8.19e9 * 8) / 25e9;
    assert.match(sharding, /^(Optimizer|Hybrid)$/);
    assert.ok(seconds > linkSeconds && seconds < 1.05 * linkSeconds, `${seconds} s`);
    assert.ok(shareOfBudget <= 0.9, String(shareOfBudget));
  });

  it('is faster on four nodes than on one', async () => {
    const job = largeJobs["README's 8B job"];
    const { seconds } = await plan({}, job);
    const oneNode = { workers: { replicas: 1 } };
    const { update, machine } = (await planExample({ ...job, ...oneNode })).planned;
    const secondsOnOneNode = updateSeconds(timeOfUpdate([{ weight: 1, update }], machine));
    assert.ok(1.5 * seconds < secondsOnOneNode, `${seconds} s against ${secondsOnOneNode} s`);
  });

  it('fits with eight times its batch, and then takes less than eight times as long @slow', async () => {
    const job = largeJobs["README's 8B job"];
    const { seconds } = await plan({}, job);
    const larger = await plan({}, largeJobs["README's 8B job with eight times its batch"]);
    assert.match(larger.sharding, /^(Optimizer|Hybrid)$/);
    assert.ok(larger.seconds < 8 * seconds, `${larger.seconds} s against ${seconds} s`);
  });

  it('keeps its frozen weights off the network with LoRA', async () => {
    const { sharding, seconds, podGiB } = await plan({ lora: { rank: 16, targetModules: 'all-linear' } });
    // Each GPU holds them all. Gathering them between the nodes once would take 3.9 s.
    assert.equal(sharding, 'Optimizer');
    assert.ok(seconds < 1.5, `${seconds} s`);
    // The runtime has 48 GiB. Each of eight ranks stages the embedding of 1.2 GiB, and has a pinned pool of 2 GiB and
    // its read buffers. A copy of the model has 15 GiB.
    assert.ok(podGiB < 48 + 8 * (1.2 + 2 + 0.3), `${podGiB} GiB of host memory`);
  });
});
