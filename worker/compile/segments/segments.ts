import type { Bucket } from '../../communication/types.ts';
import { slotNamesOf } from '../../engine/updates.ts';
import type { Graph, Resident, ValueId, Variable } from '../../graph/graph.ts';
import type { Action } from '../../memory/event.ts';
import type { StepVariants } from '../../memory/plan.ts';
import type { OptimizerOptions } from '../../program/define.ts';
import {
  type DeferredUpdate,
  type GradientBuffer,
  type GradientBufferOptions,
  packGradients,
  planGradientBuffers,
  submissions,
  unpackGradients,
  waits,
} from './gradient-buffers.ts';
import { type OutlineOptions, Outliner } from './outline.ts';
import { SegmentBuilder } from './segment-builder.ts';
import { ShardedUpdates } from './sharded-updates.ts';
import { fill, WeightUpdates } from './weight-updates.ts';

/*
 * Plans a step for an engine that compiles (ADR 22). The result is again a graph, whose nodes are whole segments.
 *
 * 1. graph/partition.ts cuts the forward and backward passes.
 * 2. recompute.ts decides what is saved between segments, and mixed-precision.ts in which type.
 * 3. On a single rank, each weight is updated in the last segment that uses it.
 * 4. With several ranks, each backward segment ends with the all-reduce of its gradients. The next step awaits and
 *    applies them just before the first segment that uses those weights.
 */

export interface SegmentOptions extends OutlineOptions {
  optimizer: OptimizerOptions;
  /** Undefined for a single rank. */
  allReduce: (GradientBufferOptions & { worldSize: number }) | undefined;
  /** The host decides whether to run the updates, from the result of `finiteCheck`. Requires `allReduce`. */
  skipsNonFinite?: boolean;
}

export interface SegmentedStep extends StepVariants {
  graph: Graph;
  buckets: readonly Bucket[];
  timing: Outliner['timing'];
}

/** Segments a graph without gradients, such as that of validation. */
export function segmentInference(captured: Graph, options: OutlineOptions): SegmentedStep {
  const outliner = new Outliner(captured, options);
  const { step, middle, source } = outliner;
  const segments = outliner.segments(middle);
  const outputs = source.outputs.map((id) => {
    const output = step.add({ ...step.typeOf(id), type: 'f32' });
    outliner.expose(segments[middle] as SegmentBuilder, id, output);
    return output;
  });
  const { uploads, runs } = outliner.link(segments, outputs);
  const actions = [...uploads, ...runs, ...outputs.map((value): Action => ({ kind: 'read', value }))];
  return { graph: { ...outliner.graph(), outputs }, buckets: [], actions, timing: outliner.timing };
}

/** Segments a training step, including its weight updates. Deterministic, so all ranks get the same plan. */
export function segmentTraining(captured: Graph, options: SegmentOptions): SegmentedStep {
  const { optimizer, allReduce, skipsNonFinite = false } = options;
  const outliner = new Outliner(captured, options);
  const { step, source } = outliner;
  const shards = allReduce?.shards ?? 1;
  const updates = new WeightUpdates(step, source.variables, optimizer, shards);
  const segmentOf = (variable: Variable) => outliner.gradientSegment(variable);
  const buffers = allReduce ? planGradientBuffers(step, source.variables, segmentOf, allReduce) : [];
  const groups = Map.groupBy(buffers, ({ segment }) => (updates.needsGlobalNorm ? 'all' : segment));
  const sharded = shards > 1 ? new ShardedUpdates(outliner, updates, buffers) : undefined;
  const deferred =
    sharded?.deferred() ??
    [...groups.values()].map((group) => deferredUpdate(outliner, updates, group, allReduce?.worldSize ?? 1));
  const loss = step.add({ shape: [], type: 'f32' });

  const parts = { outliner, updates, buffers, sharded, deferred, loss, skipsNonFinite };
  const actions = stepActions(parts, false);
  const accumulating = source.variables.some(({ kind }) => kind === 'accumulated')
    ? stepActions(parts, true)
    : undefined;
  const finiteCheck = skipsNonFinite ? checkBuffers(outliner, buffers) : undefined;
  const slotGathers = sharded && slotNamesOf(optimizer).map((_, slot) => sharded.gatherSlot(slot));
  const residents: Resident[] = [
    { kind: 'loss', value: loss },
    ...updates.residents,
    ...(sharded?.residents ?? []),
    ...buffers.map(({ value }): Resident => ({ kind: 'gradients', value })),
  ];
  return {
    graph: { ...outliner.graph(), loss, residents },
    buckets: sharded?.buckets ?? buffers.flatMap(({ buckets }) => buckets.map(({ bucket }) => bucket)),
    actions,
    accumulating,
    finiteCheck,
    slotGathers,
    timing: outliner.timing,
  };
}

interface StepParts {
  outliner: Outliner;
  updates: WeightUpdates;
  buffers: readonly GradientBuffer[];
  sharded: ShardedUpdates | undefined;
  deferred: readonly DeferredUpdate[];
  loss: ValueId;
  skipsNonFinite: boolean;
}

/** A step that `accumulates` neither applies nor all-reduces its gradients. */
function stepActions(
  { outliner, updates, buffers, sharded, deferred, loss, skipsNonFinite }: StepParts,
  accumulates: boolean,
): Action[] {
  const { middle, source } = outliner;
  const segments = outliner.segments(2 * middle);
  const withLoss = segments[middle] as SegmentBuilder;
  withLoss.assign(loss, withLoss.use(source.loss as ValueId));
  if (!skipsNonFinite) updates.checkLoss(withLoss, source.loss as ValueId);

  const reduced = accumulates ? [] : buffers;
  for (const buffer of reduced)
    (sharded ?? { packGradients }).packGradients(segments[buffer.segment] as SegmentBuilder, buffer);
  const local = source.variables.filter(({ kind }) =>
    accumulates ? kind !== 'trained' : kind === 'accumulated' || buffers.length === 0,
  );
  applyLocally({ outliner, updates }, segments, local, accumulates);

  const { uploads, runs } = outliner.link(segments, []);
  const firstUse = ({ variables }: DeferredUpdate) =>
    segments.findIndex(({ parameters }, at) => at === middle || variables.some((id) => parameters.has(id)));
  const due = Map.groupBy(deferred, firstUse);
  return [
    { kind: 'optimizerScalars', value: updates.scalars, isDeferred: buffers.length > 0 },
    ...uploads,
    ...runs.flatMap((run, at) => [
      ...(due.get(at) ?? []).flatMap(({ actions }) => actions),
      run,
      ...reduced.filter(({ segment }) => segment === at).flatMap((buffer) => submissions(buffer)),
    ]),
    { kind: 'read', value: loss },
    ...(updates.squaredNorm === undefined ? [] : [{ kind: 'read', value: updates.squaredNorm } as const]),
  ];
}

/** Updates each variable in the last segment that uses it. */
function applyLocally(
  { outliner, updates }: Pick<StepParts, 'outliner' | 'updates'>,
  segments: readonly SegmentBuilder[],
  variables: readonly Variable[],
  accumulates: boolean,
): void {
  const pending = new Set(variables);
  for (const [at, segment] of [...segments.entries()].reverse()) {
    const isDue = (variable: Variable) =>
      segment.parameters.has(variable.value) ||
      outliner.gradientSegment(variable) >= at ||
      (updates.needsGlobalNorm && variable.kind === 'trained');
    // Recomputing a gradient may read further variables, which then cannot be updated earlier either.
    for (let due = [...pending].filter(isDue); due.length > 0; due = [...pending].filter(isDue)) {
      const gradients = due.map((variable): [Variable, number] => {
        pending.delete(variable);
        const isReset = variable.kind === 'accumulated' && !accumulates;
        return [variable, isReset ? fill(segment, variable.shape, 0) : segment.use(variable.localGradient)];
      });
      updates.apply(segment, gradients, 1);
    }
  }
}

function deferredUpdate(
  outliner: Outliner,
  updates: WeightUpdates,
  buffers: readonly GradientBuffer[],
  worldSize: number,
): DeferredUpdate {
  const segment = new SegmentBuilder(outliner.step);
  const gradients = buffers.flatMap((buffer) => unpackGradients(segment, buffer));
  updates.apply(segment, gradients, worldSize);
  const layer = Math.min(...gradients.map(([variable]) => variable.layer));
  const actions = [...buffers.flatMap(waits), outliner.addNode(segment, { role: 'update', layer })];
  return { variables: gradients.map(([{ value }]) => value), actions };
}

function checkBuffers(outliner: Outliner, buffers: readonly GradientBuffer[]): Action[] {
  const segment = new SegmentBuilder(outliner.step);
  const flag = { shape: [], type: 'i1' } as const;
  const flags = buffers.map(({ value }) => {
    const x = segment.call('IsFinite', { x: segment.use(value) }, { ...outliner.step.typeOf(value), type: 'i1' });
    return segment.call('All', { x }, flag, { axis: [0] });
  });
  const result = outliner.step.add(flag, 'bool');
  segment.saved.set(
    result,
    flags.reduce((a, b) => segment.call('LogicalAnd', { a, b }, flag)),
  );
  return [outliner.addNode(segment, { role: 'update', layer: 1 }, [result]), { kind: 'read', value: result }];
}
