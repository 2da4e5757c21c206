import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import type { Layout } from '../../checkpoint/format.ts';
import type { RunResult } from '../../checkpoint/result.ts';
import type { StateLayout } from '../../checkpoint/state-buffer.ts';
import {
  type Damage,
  describePlan,
  type Facts,
  planWeights,
  type Shares,
  type StoredJob,
  type WeightsPlan,
} from './plan.ts';
import { anyIdentity } from './testing/restore.ts';

const lastStep = 50;

/** With `Optimizer`, only the slot is sharded. */
function layoutOf(sharding: 'None' | 'Optimizer' | 'Full', count: number, hasFrozen: boolean): StateLayout {
  const spec = (name: string, isSharded: boolean) => ({
    name,
    shape: [8],
    ...(isSharded && count > 1 && { shard: { index: 0, count } }),
  });
  return {
    tensors: [spec('w', sharding === 'Full'), spec('w/m', sharding !== 'None')],
    frozen: hasFrozen ? [spec('base', sharding === 'Full')] : [],
  };
}

function checkpointOf(jobUid: string, step: number, header: Partial<Layout> = {}): StoredJob['checkpoints'][number] {
  const { tensors } = layoutOf('None', 1, false);
  const layout = { jobUid, step, tensors, frozen: [], referenced: [], ...header } as Layout;
  return { path: `/c/${jobUid}/1/step-${step}.safetensors`, attempt: 1, step, layout };
}

const stored = (uid: string, checkpoints: StoredJob['checkpoints']): StoredJob => ({
  directory: '/c',
  uid,
  checkpoints,
});

function factsOf(changes: Partial<Facts>, { worldSize = 1, resumeFrom = undefined as string | undefined } = {}): Facts {
  const training = { steps: lastStep, program: {}, parameters: {} };
  const job = { uid: 'own', name: 'job', namespace: 'default' };
  return {
    config: { job, worldSize, training, checkpoint: { resumeFrom } } as Facts['config'],
    identity: anyIdentity,
    layout: layoutOf('None', 1, false),
    datasetSize: undefined,
    initialWeights: undefined,
    refersToBase: false,
    hasNccl: false,
    job: stored('own', []),
    earlierJob: undefined,
    snapshots: [],
    bestStep: undefined,
    damage: [],
    readers: {},
    ...changes,
  };
}

const files = fc.uniqueArray(
  fc.record({
    step: fc.integer({ min: 1, max: lastStep }),
    condition: fc.constantFrom('intact', 'intact', 'header', 'foreign', 'tensors', 'frozenFile', 'frozenWeights'),
  }),
  { maxLength: 4, selector: ({ step }) => step },
);

/** What is true of a job. The planner learns of the ranks' files by asking, and of corrupt tensors by failing. */
const worlds = fc.record({
  own: files,
  earlier: fc.option(files, { nil: undefined, freq: 2 }),
  snapshotSteps: fc.array(fc.integer({ min: 1, max: lastStep }), { maxLength: 2 }),
  sharding: fc.constantFrom('None', 'Optimizer', 'Full'),
  ranksPerCopy: fc.integer({ min: 1, max: 4 }),
  copies: fc.integer({ min: 1, max: 3 }),
  frozen: fc.constantFrom('none', 'stored', 'referenced'),
  isPretrained: fc.boolean(),
  hasNccl: fc.boolean(),
  hasFiles: fc.array(fc.boolean(), { minLength: 12, maxLength: 12 }),
});
type World = typeof worlds extends fc.Arbitrary<infer T> ? T : never;

/** Decides again and again as fillState does, and answers each decision from `world`. */
function settle(world: World) {
  const worldSize = world.ranksPerCopy * world.copies;
  const layout = layoutOf(world.sharding, world.ranksPerCopy, world.frozen !== 'none');
  const conditions = new Map<string, string>();
  const jobOf = (uid: string, found: World['own']) => {
    const checkpoints = found.map(({ step, condition }) => {
      const frozen =
        world.frozen === 'none' ? {} : { [world.frozen === 'stored' ? 'frozen' : 'referenced']: layout.frozen };
      const file = checkpointOf(uid, step, { ...frozen, ...(condition === 'foreign' && { jobUid: 'foreign' }) });
      conditions.set(file.path, condition);
      return condition === 'header' ? { ...file, layout: undefined, problem: 'truncated' } : file;
    });
    return stored(uid, checkpoints);
  };
  const damage: Damage[] = [];
  const facts = factsOf(
    {
      layout,
      initialWeights: world.isPretrained || world.frozen === 'referenced' ? 'owner/model' : undefined,
      refersToBase: world.frozen === 'referenced',
      hasNccl: world.hasNccl,
      job: jobOf('own', world.own),
      earlierJob: world.earlier && jobOf('earlier', world.earlier),
      snapshots: world.snapshotSteps.map((step, rank) => ({ rank, metadata: { step } })),
      damage,
    },
    { worldSize, resumeFrom: world.earlier && 'first' },
  );
  const canRead = world.hasFiles.slice(0, worldSize).with(0, true);
  const damageOf = ({ checkpoint, source }: WeightsPlan): Damage['part'] | undefined => {
    const condition = checkpoint && conditions.get(checkpoint.path);
    const isFrozenCorrupt = world.frozen === 'stored' && condition?.startsWith('frozen');
    if (isFrozenCorrupt && checkpoint!.frozen === 'read') return 'frozen';
    if (isFrozenCorrupt && condition === 'frozenWeights') return 'reinitialized';
    return condition === 'tensors' && source.kind === 'checkpoint' ? 'tensors' : undefined;
  };
  for (let round = 0; round < 20; round++) {
    const decision = planWeights(facts);
    if (decision.kind === 'findReaders') {
      facts.readers[decision.files] = canRead;
      continue;
    }
    const part = decision.kind === 'load' ? damageOf(decision) : undefined;
    if (part === undefined) return { decision, canRead };
    damage.push({ path: (decision as WeightsPlan).checkpoint!.path, part, reason: 'corrupt' });
  }
  return assert.fail('the decisions do not end');
}

/** The steps of the checkpoints from which a job can go on. Only the file of frozen weights can be replaced. */
function intactSteps(found: World['own'] = [], { frozen }: World): number[] {
  const usable = ['intact', 'frozenFile', ...(frozen === 'stored' ? [] : ['frozenWeights'])];
  return found.filter(({ condition }) => usable.includes(condition)).map(({ step }) => step);
}

/** Each rank is served by one group of readers, which covers whole copies, and whose readers divide the files. */
function assertServedOnce(shares: Shares, canRead: readonly boolean[], ranksPerCopy: number): void {
  assert.deepEqual(Array.from(shares, Boolean), canRead);
  for (const rank of canRead.keys()) {
    const serving = shares.filter((share) => share && share.ranks.first <= rank && rank < share.ranks.end);
    const { first, end } = serving[0]!.ranks;
    assert.deepEqual([first % ranksPerCopy, end % ranksPerCopy], [0, 0]);
    assert.deepEqual(
      serving.map((share) => share!.reader),
      serving.map((_, index) => ({ index, count: serving.length })),
    );
  }
}

describe('the plan for the weights of an attempt', () => {
  const forAll = (check: (world: World, settled: ReturnType<typeof settle>) => void) =>
    fc.assert(
      fc.property(worlds, (world) => check(world, settle(world))),
      { numRuns: 1000 },
    );

  it('takes the newest intact state, and refuses to start anew in place of resumeFrom', () =>
    forAll((world, { decision }) => {
      const own = intactSteps(world.own, world);
      const checkpoints = own.length > 0 ? own : intactSteps(world.earlier, world);
      const isSharded = world.sharding !== 'None' && world.ranksPerCopy > 1;
      const snapshots = isSharded ? [] : world.snapshotSteps;
      if (decision.kind === 'refuse' && decision.reason === 'FrozenWeightsLost') {
        // The refused checkpoint is newer than all intact ones of its job.
        const isLost = (found: World['own'] = []) =>
          found.some(
            ({ step, condition }) => condition === 'frozenWeights' && step > Math.max(0, ...intactSteps(found, world)),
          );
        return assert.ok(
          world.frozen === 'stored' && (isLost(world.own) || (own.length === 0 && isLost(world.earlier))),
        );
      }
      if (decision.kind === 'refuse')
        return assert.deepEqual([decision.reason, checkpoints, !world.earlier], ['NothingToResume', [], false]);
      // The tensors of a checkpoint that only provides frozen weights are not read, so their corruption is not found.
      if (decision.source.kind === 'snapshot' && decision.checkpoint !== undefined) {
        assert.equal(decision.step, Math.max(...snapshots));
        return assert.ok(own.every((step) => step < decision.step));
      }
      assert.equal(decision.step, Math.max(0, ...checkpoints, ...snapshots));
      assert.ok(world.earlier === undefined || decision.checkpoint !== undefined);
    }));

  it('never mixes two jobs', () =>
    forAll((world, { decision }) => {
      if (decision.kind === 'refuse' || decision.checkpoint === undefined) return;
      const { path, step, earlierJob } = decision.checkpoint;
      const [uid, found] = earlierJob === undefined ? ['own', world.own] : ['earlier', world.earlier!];
      assert.equal(path, `/c/${uid}/1/step-${step}.safetensors`);
      assert.notEqual(found.find((file) => file.step === step)!.condition, 'foreign');
      if (earlierJob !== undefined) assert.deepEqual(intactSteps(world.own, world), []);
    }));

  it('gives each rank its tensors or shards once, from ranks that have the files', () =>
    forAll((world, { decision, canRead }) => {
      if (decision.kind === 'refuse') return;
      const { source, initialWeights, checkpoint, baseModel } = decision;
      const isFrozenRead = checkpoint?.frozen === 'read';
      if (world.frozen === 'stored') assert.notEqual(isFrozenRead, initialWeights !== undefined);
      if (world.frozen === 'none') assert.equal(initialWeights !== undefined, source.kind === 'initialWeights');
      assert.equal(baseModel !== undefined, world.frozen === 'referenced');
      if (initialWeights) assert.equal(initialWeights.refersToBase, world.frozen === 'referenced');

      const hasShardedWeights = world.sharding === 'Full' && world.ranksPerCopy > 1;
      assert.equal(initialWeights?.shares !== undefined, hasShardedWeights && initialWeights?.name !== undefined);
      if (initialWeights?.shares) assertServedOnce(initialWeights.shares, canRead, world.ranksPerCopy);
      if (baseModel === undefined) return;
      assert.equal(baseModel.replicated === 'broadcast', world.hasNccl);
      if (baseModel.replicated !== 'broadcast') assertServedOnce(baseModel.replicated, canRead, 1);
      if (hasShardedWeights) assertServedOnce(baseModel.sharded, canRead, world.ranksPerCopy);
    }));

  const planOf = (changes: Partial<Facts>) => planWeights(factsOf(changes)) as WeightsPlan;

  it('refuses a checkpoint from beyond the last step, although an older one is intact', () => {
    const refused = planWeights(factsOf({ job: stored('own', [checkpointOf('own', 10), checkpointOf('own', 51)]) }));
    assert.partialDeepStrictEqual(refused, { kind: 'refuse', reason: 'CheckpointBeyondEnd' });
    assert.match(JSON.stringify(refused), /it is from step 51, beyond the job's 50 steps/);
  });

  it('counts the epochs of a checkpoint by the number of samples that it was trained with', () => {
    const identityOf = (size: number, epochs: number) => ({
      ...anyIdentity,
      aspects: { dataSize: `${size} samples` },
      schedule: { ...anyIdentity.schedule, epochs, datasetSize: size },
    });
    const job = stored('own', [checkpointOf('own', 109, { samples: 436, identity: identityOf(218, 2) })]);
    const decide = (epochs: number) => {
      const facts = factsOf({ job, identity: identityOf(40, epochs), datasetSize: 40 });
      const training = { ...facts.config.training, steps: undefined, epochs, globalBatchSize: 4 };
      return planWeights({ ...facts, config: { ...facts.config, training } });
    };
    for (const epochs of [2, 3]) assert.partialDeepStrictEqual(decide(epochs), { kind: 'load', step: 109 });
    assert.match(JSON.stringify(decide(1)), /after 2 epochs, and training.epochs is only 1\..* more training.epochs/);
  });

  it('refuses a snapshot too if the frozen weights of the checkpoint can be neither read nor reproduced', () => {
    const layout = layoutOf('None', 1, true);
    const checkpoint = checkpointOf('own', 10, { frozen: layout.frozen as Layout['frozen'] });
    const damage = (['frozen', 'reinitialized'] as const).map((part) => ({ path: checkpoint.path, part, reason: 'x' }));
    const snapshots = [{ rank: 0, metadata: { step: 30 } }];
    const refused = planOf({ layout, job: stored('own', [checkpoint]), snapshots, damage });
    assert.partialDeepStrictEqual(refused, { kind: 'refuse', reason: 'FrozenWeightsLost' });
  });

  it('says that a job which was named by its UID has no checkpoint, and not that it was waited for', () => {
    const refused = planWeights(factsOf({ earlierJob: stored('uid', []) }, { resumeFrom: 'uid' }));
    assert.match(JSON.stringify(refused), /no earlier job uid of namespace default has a checkpoint/);
  });

  it('reports a stored result whatever has changed, unless the result is of other weights', () => {
    const identity = { ...anyIdentity, program: [{ file: 'train.ts', sha256: 'old' }] };
    const finished = { ...checkpointOf('own', lastStep, { identity }), result: {} as RunResult };
    const job = stored('own', [finished]);
    assert.equal(planOf({ job }).checkpoint?.isFinished, true);
    const damage = [{ path: finished.path, part: 'result', reason: '' }] as const;
    assert.partialDeepStrictEqual(planOf({ job, damage }), { kind: 'refuse', reason: 'ProgramChanged' });
  });

  describe('if the best model of a snapshot is not stored', () => {
    /** The checkpoint is of step 10 and the snapshot of step 30. */
    function resumedStep(bestStep: number): number {
      const best = { step: bestStep, value: 1 };
      const earlyStopping = { metric: 'loss', step: bestStep, best, lastImprovement: best, waited: 0 };
      const snapshots = [{ rank: 0, metadata: { step: 30, earlyStopping } }];
      return planOf({ job: stored('own', [checkpointOf('own', 10)]), snapshots }).step;
    }

    it('uses the checkpoint if training from it writes the best model again', () => assert.equal(resumedStep(20), 10));
    it('uses the snapshot if the best result is that of validation.onStart', () => assert.equal(resumedStep(0), 30));
  });

  it('is described in one sentence, without credentials', () => {
    const layout = layoutOf('Full', 2, true);
    const readers = { initialWeights: [true, false], baseModel: [true, true] };
    const lora = { layout, readers, initialWeights: 'https://user:secret@host/model', refersToBase: true };
    assert.match(
      describePlan(planOf(lora), true),
      /^starting from the initial weights in https:\/\/(?!.*secret)\S*host\/model, read by rank 0, with the frozen base model read by ranks 0, 1$/,
    );
    assert.equal(
      describePlan(planOf({ job: stored('own', [checkpointOf('own', 10)]) }), false),
      'resuming from the checkpoint of step 10 (/c/own/1/step-10.safetensors), read by rank 0',
    );
  });
});
