import assert from 'node:assert/strict';
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import { parseQuantity } from '@hayate/crds/quantity.ts';
import { trainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { configVariable, parseWorkerConfig } from '@hayate/crds/worker-config.ts';
import * as fc from 'fast-check';
import { conditionOf, isFinished } from '../conditions.ts';
import { completeRestart, runningCluster, type SimulatedCluster } from '../testing/simulated-cluster.ts';

const gib = 2 ** 30;
const workers = { replicas: 2, resourceName: 'nvidia.com/gpu' };
const jobWith = (spec: object = {}) => runningCluster({ workers, failurePolicy: { maxRestarts: 0 }, ...spec });

/** The `memory.budget` that the workers read. All pods must agree. */
function budgetOf(cluster: SimulatedCluster): string | undefined {
  const budgets = cluster.pods.list().map(({ spec }) => {
    const parsed = parseWorkerConfig(spec.containers[0]!.env!.find(({ name }) => name === configVariable)!.value);
    assert.ok(parsed.ok);
    return parsed.config.memory.budget;
  });
  assert.equal(new Set(budgets).size, 1, budgets.join());
  return budgets[0];
}

function terminateLast(cluster: SimulatedCluster, exitCode: number, fields: object): void {
  const message = JSON.stringify({ class: 'any', rank: 1, ...fields });
  cluster.terminate(cluster.podNames.at(-1)!, exitCode, { message });
  completeRestart(cluster);
}

function runOutOfMemory(cluster: SimulatedCluster, peakBytes: number, fields: object = {}): void {
  const startupPlan = { device: 'gpu', peakBytes };
  terminateLast(cluster, exitCodes.outOfMemory, { reason: 'OutOfMemory', message: 'no room', startupPlan, ...fields });
}

function refuseBudget(cluster: SimulatedCluster): void {
  terminateLast(cluster, exitCodes.configuration, { reason: 'MemoryBudget', message: 'raise memory.budget' });
}

function startAll(cluster: SimulatedCluster): void {
  for (const name of cluster.podNames) cluster.run(name);
  cluster.reconcile();
}

const messageOf = ({ status }: SimulatedCluster, type: 'MemoryBudgetLowered' | 'Failed') =>
  conditionOf(status, type)!.message;

describe('a job that runs out of device memory at startup', () => {
  it('goes straight to a budget within the pool that a crowded GPU has left', () => {
    const cluster = jobWith();
    runOutOfMemory(cluster, 0, { startupPlan: { device: 'gpu', peakBytes: 60 * gib, poolBytes: 20 * gib } });
    assert.equal(budgetOf(cluster), '19Gi');
  });

  it('recreates all pods with a budget below its plan, twice, without counting a restart', () => {
    const cluster = jobWith();
    runOutOfMemory(cluster, 60 * gib);
    assert.deepEqual([cluster.podNames, budgetOf(cluster)], [['vgg-w0-a2', 'vgg-w1-a2'], '51Gi']);
    assert.equal(cluster.condition('MemoryBudgetLowered'), 'True SmallerPlan');
    assert.match(messageOf(cluster, 'MemoryBudgetLowered'), /plan of 60Gi .* retry 1 of 2.* memory\.budget: 51Gi/);
    assert.ok(cluster.events.includes('MemoryBudgetLowered'));

    runOutOfMemory(cluster, 40 * gib);
    assert.deepEqual([budgetOf(cluster), cluster.status.restarts], ['34Gi', { counted: 0, uncounted: 2 }]);
    runOutOfMemory(cluster, 30 * gib);
    assert.equal(cluster.condition('Failed'), 'True MaxRestartsReached');
    assert.match(messageOf(cluster, 'Failed'), /no room; the budget was already lowered to 34Gi/);
  });

  it('waits for that cause if a peer reports first, and retries once for several ranks', () => {
    const cluster = jobWith({ workers: { ...workers, replicas: 3 } });
    cluster.terminate('vgg-w0-a1', exitCodes.peerLost);
    cluster.reconcile();
    const startupPlan = { device: 'gpu', peakBytes: 60 * gib };
    const message = JSON.stringify({ class: 'outOfMemory', reason: 'OutOfMemory', rank: 1, message: '', startupPlan });
    cluster.terminate('vgg-w1-a1', exitCodes.outOfMemory, { message });
    runOutOfMemory(cluster, 60 * gib, { rank: 2 });
    assert.deepEqual([budgetOf(cluster), cluster.status.memoryRetries?.length], ['51Gi', 1]);
  });

  it('keeps the budget after a restart of the operator, the replacement of a pod, and a suspension', () => {
    const cluster = jobWith({ failurePolicy: { maxRestarts: 1 } });
    runOutOfMemory(cluster, 60 * gib);
    startAll(cluster);
    cluster.restartOperator();
    terminateLast(cluster, 137, { reason: 'Killed', message: '' });
    assert.deepEqual([cluster.podNames, budgetOf(cluster)], [['vgg-w0-a2', 'vgg-w1-a3'], '51Gi']);
    for (const suspend of [true, false]) {
      cluster.edit({ suspend });
      completeRestart(cluster);
    }
    assert.deepEqual([cluster.podNames, budgetOf(cluster)], [['vgg-w0-a4', 'vgg-w1-a4'], '51Gi']);
    assert.ok(!cluster.events.includes('ChangeDeferred'));
  });

  for (const [what, change, budget] of [
    ['sets a budget', { memory: { budget: '70Gi' } }, '70Gi'],
    ['changes the batch', { training: { program: { builtin: 'mnist' }, globalBatchSize: 6, steps: 3 } }, undefined],
    ['selects other GPUs', { workers: { ...workers, template: { spec: { nodeSelector: { a: 'b' } } } } }, undefined],
  ] as const) {
    it(`drops the budget if the user ${what}`, () => {
      const cluster = jobWith();
      runOutOfMemory(cluster, 60 * gib);
      for (const suspend of [true, false]) {
        cluster.edit({ suspend, ...change });
        completeRestart(cluster);
      }
      assert.deepEqual([budgetOf(cluster), cluster.condition('MemoryBudgetLowered')], [budget, 'False NotLowered']);
    });
  }

  it('tries a budget closer to its plan if none fits, and then fails with the original cause', () => {
    const cluster = jobWith();
    runOutOfMemory(cluster, 60 * gib);
    refuseBudget(cluster);
    assert.equal(budgetOf(cluster), '57Gi');
    refuseBudget(cluster);
    assert.match(messageOf(cluster, 'Failed'), /OutOfMemory: no room; no plan fits the lowered budget of 57Gi/);
    assert.doesNotMatch(JSON.stringify(cluster.status), /raise memory\.budget/);
  });

  it('returns to its first plan if there is no smaller one, since the shortage may pass', () => {
    const cluster = jobWith({ failurePolicy: { maxRestarts: 5, rules: [{ action: 'FailJob', onExitCodes: [2] }] } });
    runOutOfMemory(cluster, 60 * gib);
    refuseBudget(cluster);
    refuseBudget(cluster);
    assert.deepEqual([budgetOf(cluster), cluster.condition('MemoryBudgetLowered')], [undefined, 'False NotLowered']);
    runOutOfMemory(cluster, 60 * gib);
    assert.deepEqual([budgetOf(cluster), cluster.status.restarts], [undefined, { counted: 2, uncounted: 2 }]);
  });

  it('keeps the survivors if a replacement runs out of memory, and lowers the budget if the next one does too', () => {
    const cluster = jobWith({ failurePolicy: {} });
    terminateLast(cluster, 137, { reason: 'Killed', message: '' });
    startAll(cluster);
    runOutOfMemory(cluster, 60 * gib);
    assert.deepEqual([cluster.podNames, budgetOf(cluster)], [['vgg-w0-a1', 'vgg-w1-a3'], undefined]);
    startAll(cluster);
    runOutOfMemory(cluster, 60 * gib);
    assert.deepEqual([cluster.podNames, budgetOf(cluster)], [['vgg-w0-a4', 'vgg-w1-a4'], '51Gi']);
  });

  for (const [why, spec, fields] of [
    ['the user has set a budget', { memory: { budget: '70Gi' } }, {}],
    ['a rule fails the job', { failurePolicy: { rules: [{ action: 'FailJob', onReasons: ['OutOfMemory'] }] } }, {}],
    ['the worker names no plan, because it has trained or is older', {}, { startupPlan: undefined }],
    ['the plan is for a CPU', {}, { startupPlan: { device: 'cpu', peakBytes: gib } }],
  ] as const) {
    it(`does not retry if ${why}`, () => {
      const cluster = jobWith(spec);
      runOutOfMemory(cluster, 60 * gib, fields);
      const { phase, attempt, memoryRetries } = cluster.status;
      assert.deepEqual([phase, attempt, memoryRetries], ['Failed', 1, undefined]);
    });
  }

  it('ends after two retries and maxRestarts, and each retry excludes the plan that failed', () => {
    const outcomes = fc.infiniteStream(
      fc.record({ isRefused: fc.boolean(), percent: fc.integer({ min: 30, max: 100 }) }),
    );
    const sizes = fc.maxSafeNat().map((bytes) => 1000 + (bytes % 2 ** 40));
    fc.assert(
      fc.property(sizes, fc.nat(3), outcomes, (firstBytes, maxRestarts, stream) => {
        const cluster = jobWith({ failurePolicy: { maxRestarts, restartStrategy: 'Recreate' } });
        const budgetBytes = () => parseQuantity(budgetOf(cluster));
        for (const { isRefused, percent } of stream.take(3 + maxRestarts)) {
          if (isFinished(cluster.status)) break;
          const { uncounted } = cluster.status.restarts ?? {};
          const limitBytes = budgetBytes();
          const peakBytes = limitBytes === undefined ? firstBytes : Math.ceil((limitBytes * percent) / 100);
          if (isRefused && limitBytes !== undefined) refuseBudget(cluster);
          else runOutOfMemory(cluster, peakBytes);
          const isRetry = cluster.status.restarts?.uncounted !== uncounted;
          if (isRetry) assert.ok(budgetBytes()! < (isRefused ? 0.96 * firstBytes : 0.86 * peakBytes));
          trainingJobStatus.parse(cluster.status);
        }
        assert.equal(cluster.condition('Failed'), 'True MaxRestartsReached');
        assert.deepEqual(cluster.status.restarts, { counted: maxRestarts, uncounted: 2 });
      }),
      { numRuns: 30 },
    );
  });
});
