import type { Bucket } from '../communication/types.ts';
import { type Graph, inputsOf, type Node, rootOf, type ValueId, type Variable } from '../graph/graph.ts';
import type { Action, Passes } from './event.ts';
import { orderNodes } from './order.ts';

/** A local gradient that can be applied, because the step no longer reads its variable. */
interface ReadyGradient {
  variable: number;
  value: ValueId;
}

/** An update that needs no norm. */
export const onePass: Passes = { all: [], perVariable: ['update'] };

export interface ActionOptions {
  /** The world size is 1. */
  singleRank: boolean;
  /** This step only accumulates gradients and skips the all-reduce. See accumulate.ts. */
  accumulates?: boolean;
  passes?: Passes | undefined;
}

/**
 * All events of a step in order, except frees:
 * - Batch tensors and random inputs are uploaded just before their first use.
 * - A bucket's all-reduce is awaited just before any of its variables is first used. All of them are then updated.
 * - A local gradient (or the new value of an assigned variable) is marked ready as soon as it is final.
 * - A bucket is submitted once its last part is ready.
 * - The loss and outputs are read last, so that waiting for them delays no gradient.
 *
 * With `singleRank` there are no buckets, and each variable is updated after its last use. A step that `accumulates`
 * marks nothing ready and updates only the variables that the program assigns.
 */
export function stepActions(
  graph: Graph,
  buckets: readonly Bucket[],
  { singleRank, accumulates = false, passes = onePass }: ActionOptions,
): Action[] {
  const actions: Action[] = [];
  const slices = Map.groupBy(
    buckets.flatMap((bucket) => bucket.parts.map((part) => ({ ...part, bucket: bucket.id }))),
    ({ variable }) => variable,
  );
  const missing = new Map(buckets.map((bucket) => [bucket.id, bucket.parts.length]));
  const prepare = preparations(graph, buckets, passes, actions);
  // Store accumulators before marking gradients ready, because the all-reduce may overwrite a gradient in place.
  const accumulatedFirst = graph.variables.toSorted(
    (a, b) => Number(b.kind === 'accumulated') - Number(a.kind === 'accumulated'),
  );
  const waiting = Map.groupBy(accumulatedFirst, ({ localGradient }) => localGradient);

  const nodes = orderNodes(graph);
  const lastUse = lastUses(graph, nodes);
  const applicable = new Map<number, ReadyGradient[]>();
  const apply = applying(graph, actions, accumulates ? onePass : passes);

  const markReady = ({ index, value, localGradient, kind }: Variable, at: number): void => {
    if (kind === 'accumulated') {
      actions.push({ kind: 'accumulate', variable: index, value: localGradient, isLast: !accumulates });
      return;
    }
    if (accumulates && kind === 'trained') {
      prepare(rootOf(graph, value));
      return;
    }
    if (singleRank || accumulates) {
      prepare(rootOf(graph, value));
      const last = Math.max(at, lastUse.get(rootOf(graph, value)) ?? -1);
      applicable.set(last, [...(applicable.get(last) ?? []), { variable: index, value: localGradient }]);
      return;
    }
    const parts = slices.get(index);
    if (parts === undefined) return;
    prepare(rootOf(graph, value)); // apply the previous reduced gradient before the bucket is refilled
    prepare(rootOf(graph, localGradient));
    for (const { variable: _, ...slice } of parts) {
      actions.push({ kind: 'markReady', value: localGradient, ...slice });
      const left = (missing.get(slice.bucket) ?? 0) - 1;
      missing.set(slice.bucket, left);
      if (left === 0) actions.push({ kind: 'submit', bucket: slice.bucket });
    }
  };
  const markAllReady = (localGradient: ValueId, at: number): void => {
    for (const variable of waiting.get(localGradient) ?? []) markReady(variable, at);
    waiting.delete(localGradient);
  };

  nodes.forEach((node, at) => {
    for (const id of inputsOf(node)) prepare(rootOf(graph, id));
    actions.push({ kind: 'run', node: node.id });
    for (const id of node.outputs) markAllReady(id, at);
    apply(applicable.get(at) ?? []);
  });
  for (const localGradient of waiting.keys()) markAllReady(localGradient, nodes.length);
  apply(applicable.get(nodes.length) ?? [], true);
  for (const value of [...(graph.loss === undefined ? [] : [graph.loss]), ...graph.outputs]) {
    prepare(rootOf(graph, value));
    actions.push({ kind: 'read', value });
  }
  return actions;
}

/** Returns an idempotent function that emits the actions required before the first use of a root value. */
function preparations(
  graph: Graph,
  buckets: readonly Bucket[],
  passes: Passes,
  actions: Action[],
): (root: ValueId) => void {
  const first = new Map<ValueId, (readonly Action[])[]>();
  graph.feeds.forEach(({ value }, feed) => first.set(value, [[{ kind: 'feed', feed, value }]]));
  graph.randomInputs.forEach(({ value, repeats }, randomInput) =>
    first.set(value, [[{ kind: 'sampleRandom', randomInput: repeats ?? randomInput, value }]]),
  );
  for (const group of awaitGroups(graph, buckets, passes)) {
    const updates = updateActions(graph, group, passes);
    for (const variable of variablesOf(group)) {
      const { value } = graph.variables[variable]!;
      first.set(value, [...(first.get(value) ?? []), updates]);
    }
  }
  const done = new Set<readonly Action[]>();
  return (root) => {
    for (const prepared of first.get(root) ?? []) {
      if (done.has(prepared)) continue;
      done.add(prepared);
      actions.push(...prepared);
    }
  };
}

/**
 * Groups the buckets that must be awaited together. If the optimizer needs the global gradient norm, all buckets form
 * one group. Otherwise a variable's buckets are grouped if it needs a per-variable norm or has a constraint.
 */
function awaitGroups(graph: Graph, buckets: readonly Bucket[], { all, perVariable }: Passes): (readonly Bucket[])[] {
  const groups = Map.groupBy(buckets, ({ id, parts: [part] }) => {
    if (all.length > 0) return 'all';
    const isWhole = perVariable.length > 1 || graph.variables[part?.variable ?? -1]?.constraint !== undefined;
    return isWhole ? part?.variable : `bucket ${id}`; // a split variable never shares its buckets
  });
  return [...groups.values()];
}

function updateActions(graph: Graph, buckets: readonly Bucket[], { all, perVariable }: Passes): Action[] {
  const parts = buckets.flatMap(({ id, parts }) => parts.map((part) => ({ ...part, bucket: id })));
  const isTrained = ({ variable }: { variable: number }) => graph.variables[variable]?.kind === 'trained';
  return [
    ...buckets.map(({ id }): Action => ({ kind: 'await', bucket: id })),
    ...all.flatMap((pass) => parts.filter(isTrained).map((part): Action => ({ kind: 'update', pass, ...part }))),
    ...[...Map.groupBy(parts, ({ variable }) => variable)].flatMap(([variable, variableParts]): Action[] =>
      isTrained({ variable })
        ? [
            ...perVariable.flatMap((pass) => variableParts.map((part): Action => ({ kind: 'update', pass, ...part }))),
            ...constraining(graph, variable),
          ]
        : variableParts.map((part) => ({ kind: 'average', ...part })),
    ),
  ];
}

function constraining(graph: Graph, variable: number): Action[] {
  return graph.variables[variable]?.constraint === undefined ? [] : [{ kind: 'constrain', variable }];
}

/** Returns a function that emits the updates of local gradients: at once, or at the end if they need a global norm. */
function applying(
  graph: Graph,
  actions: Action[],
  { all, perVariable }: Passes,
): (ready: readonly ReadyGradient[], isEnd?: boolean) => void {
  const waiting: ReadyGradient[] = [];
  const isTrained = ({ variable }: ReadyGradient) => graph.variables[variable]?.kind === 'trained';
  return (ready, isEnd = false) => {
    waiting.push(...ready);
    if (!isEnd && all.length > 0) return;
    const applicable = waiting.splice(0);
    const over = (passes: Passes['perVariable'], some: readonly ReadyGradient[]) =>
      passes.flatMap((pass) => some.map((each): Action => ({ kind: 'apply', pass, ...each })));
    actions.push(...over(all, applicable.filter(isTrained)));
    for (const each of applicable) {
      actions.push(...over(isTrained(each) ? perVariable : ['update'], [each]), ...constraining(graph, each.variable));
    }
  };
}

/** Index of the last node that reads each variable. */
function lastUses(graph: Graph, nodes: readonly Node[]): Map<ValueId, number> {
  const variables = new Set(graph.variables.map(({ value }) => value));
  const last = new Map<ValueId, number>();
  nodes.forEach((node, at) => {
    for (const root of inputsOf(node).map((id) => rootOf(graph, id))) {
      if (variables.has(root)) last.set(root, at);
    }
  });
  return last;
}

export function variablesOf(buckets: readonly Bucket[]): number[] {
  return [...new Set(buckets.flatMap(({ parts }) => parts.map(({ variable }) => variable)))];
}
