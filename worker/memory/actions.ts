import type { Bucket } from '../communication/types.ts';
import { type Graph, inputsOf, type Node, rootOf, type ValueId, type Variable } from '../graph/graph.ts';
import type { Action, Passes } from './event.ts';
import { orderNodes } from './order.ts';

/** Where a part of a variable, from its element `first` on, lies in its bucket. */
interface Place {
  bucket: number;
  first: number;
  offset: number;
  length: number;
}

/** A local gradient that its variable can be updated from, since nothing in this step reads the variable any more. */
interface Applicable {
  variable: number;
  value: ValueId;
}

/** On a GPU, where each update costs a launch, updates from local gradients up to this size are collected. */
const maxSmallBytes = 256 << 10;
const maxCollectedBytes = 4 << 20;

/** An update that needs no norm. */
export const onePass: Passes = { all: [], own: ['update'] };

export interface ActionOptions {
  /** This rank is the only one. */
  alone: boolean;
  /** On a GPU small updates are done together, and the parts of a bucket are packed together. */
  together: boolean;
  /** This step adds its gradients to those of earlier steps, and exchanges none; see accumulate.ts. */
  accumulates?: boolean;
  passes?: Passes | undefined;
}

/**
 * All that a step does, in order, but freeing:
 * - Batch tensors and random numbers are uploaded right before their first use.
 * - The sum of a bucket is awaited right before the first use of one of its variables, and all its variables are
 *   updated then.
 * - A local gradient (the gradient of a trained variable, or the new value of one that the program assigns) is handed
 *   over to its bucket as soon as it is final. The bucket is submitted with its last part.
 * - Loss and outputs are read last, when waiting for them delays no gradient.
 *
 * With `alone` there are no buckets: a variable is updated after its last use in the step. A step that `accumulates`
 * hands nothing over, and updates only variables that the program assigns.
 */
export function stepActions(
  graph: Graph,
  buckets: readonly Bucket[],
  { alone, together, accumulates = false, passes = onePass }: ActionOptions,
): Action[] {
  const actions: Action[] = [];
  const places = new Map<number, Place[]>();
  for (const { id, parts } of buckets) {
    for (const { variable, ...place } of parts) {
      places.set(variable, [...(places.get(variable) ?? []), { bucket: id, ...place }]);
    }
  }
  const missing = new Map(buckets.map(({ id, parts }) => [id, parts.length]));
  const prepare = preparations(graph, buckets, passes, actions);
  // An accumulated gradient is stored before it is handed over, since its sum over the ranks may take its place.
  const accumulatedFirst = graph.variables.toSorted(
    (a, b) => Number(b.kind === 'accumulated') - Number(a.kind === 'accumulated'),
  );
  const waiting = Map.groupBy(accumulatedFirst, ({ localGradient }) => localGradient);

  const nodes = orderNodes(graph);
  const lastUse = lastUses(graph, nodes);
  const applicable = new Map<number, Applicable[]>();
  const apply = applying(graph, actions, accumulates ? onePass : passes, together ? maxSmallBytes : 0);

  const markReady = ({ index, value, localGradient, kind }: Variable, at: number): void => {
    if (kind === 'accumulated') {
      actions.push({ kind: 'accumulate', variable: index, value: localGradient, isLast: !accumulates });
      return;
    }
    if (accumulates && kind === 'trained') {
      prepare(rootOf(graph, value));
      return;
    }
    if (alone || accumulates) {
      prepare(rootOf(graph, value));
      const last = Math.max(at, lastUse.get(rootOf(graph, value)) ?? -1);
      applicable.set(last, [...(applicable.get(last) ?? []), { variable: index, value: localGradient }]);
      return;
    }
    const parts = places.get(index);
    if (parts === undefined) return;
    prepare(rootOf(graph, value)); // the last step's sum must be taken in before its bucket is filled again
    prepare(rootOf(graph, localGradient));
    for (const place of parts) {
      actions.push({ kind: 'markReady', value: localGradient, ...place });
      const left = (missing.get(place.bucket) ?? 0) - 1;
      missing.set(place.bucket, left);
      if (left === 0) actions.push({ kind: 'submit', bucket: place.bucket });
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

/** Returns a function that adds the actions needed before the first use of a root value. Further calls for it add nothing. */
function preparations(
  graph: Graph,
  buckets: readonly Bucket[],
  passes: Passes,
  actions: Action[],
): (root: ValueId) => void {
  const first = new Map<ValueId, (readonly Action[])[]>();
  graph.feeds.forEach(({ value }, feed) => first.set(value, [[{ kind: 'feed', feed, value }]]));
  graph.draws.forEach(({ value }, draw) => first.set(value, [[{ kind: 'draw', draw, value }]]));
  for (const group of takenInTogether(graph, buckets, passes)) {
    const takeIn = takingIn(graph, group, passes);
    for (const variable of new Set(group.flatMap(({ parts }) => parts.map((part) => part.variable)))) {
      const { value } = graph.variables[variable] as Variable;
      first.set(value, [...(first.get(value) ?? []), takeIn]);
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
 * Groups of buckets that are taken in together. All buckets are one group if the optimizer needs the norm of all
 * gradients. Else the buckets of one variable are a group if the norm of its gradient is needed, or if the variable
 * has a constraint.
 */
function takenInTogether(graph: Graph, buckets: readonly Bucket[], { all, own }: Passes): (readonly Bucket[])[] {
  const groups = Map.groupBy(buckets, ({ id, parts: [part] }) => {
    if (all.length > 0) return 'all';
    const isWhole = own.length > 1 || graph.variables[part?.variable ?? -1]?.constraint !== undefined;
    return isWhole ? part?.variable : `bucket ${id}`; // a variable of several buckets is alone in them
  });
  return [...groups.values()];
}

function takingIn(graph: Graph, buckets: readonly Bucket[], { all, own }: Passes): Action[] {
  const parts = buckets.flatMap(({ id, parts }) => parts.map((part) => ({ ...part, bucket: id })));
  const isTrained = ({ variable }: { variable: number }) => graph.variables[variable]?.kind === 'trained';
  return [
    ...buckets.map(({ id }): Action => ({ kind: 'await', bucket: id })),
    ...all.flatMap((pass) => parts.filter(isTrained).map((part): Action => ({ kind: 'update', pass, ...part }))),
    ...[...Map.groupBy(parts, ({ variable }) => variable)].flatMap(([variable, ofOne]): Action[] =>
      isTrained({ variable })
        ? [
            ...own.flatMap((pass) => ofOne.map((part): Action => ({ kind: 'update', pass, ...part }))),
            ...constraining(graph, variable),
          ]
        : ofOne.map((part) => ({ kind: 'average', ...part })),
    ),
  ];
}

function constraining(graph: Graph, variable: number): Action[] {
  return graph.variables[variable]?.constraint === undefined ? [] : [{ kind: 'constrain', variable }];
}

/**
 * Returns a function that collects local gradients and adds the updates from them, in their order. It does so when one of them is large, when
 * there are many, or at the end of the step. If the optimizer needs the norm of all gradients, it waits for the end.
 */
function applying(
  graph: Graph,
  actions: Action[],
  { all, own }: Passes,
  smallBytes: number,
): (ready: readonly Applicable[], isEnd?: boolean) => void {
  const waiting: Applicable[] = [];
  let waitingBytes = 0;
  const isTrained = ({ variable }: Applicable) => graph.variables[variable]?.kind === 'trained';
  return (ready, isEnd = false) => {
    const bytes = ready.map(({ variable }) => graph.values[graph.variables[variable]?.value ?? -1]?.bytes ?? 0);
    waiting.push(...ready);
    waitingBytes += bytes.reduce((sum, each) => sum + each, 0);
    const areFew = waitingBytes < maxCollectedBytes && bytes.every((each) => each <= smallBytes);
    if (!isEnd && (areFew || all.length > 0)) return;
    const applicable = waiting.splice(0);
    const over = (passes: Passes['own'], some: readonly Applicable[]) =>
      passes.flatMap((pass) => some.map((each): Action => ({ kind: 'apply', pass, ...each })));
    actions.push(...over(all, applicable.filter(isTrained)));
    for (const each of applicable) {
      actions.push(...over(isTrained(each) ? own : ['update'], [each]), ...constraining(graph, each.variable));
    }
    waitingBytes = 0;
  };
}

/** Place of the last node that reads each variable. */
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
