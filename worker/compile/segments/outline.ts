import { type EngineSettings, segmentKernel } from '../../engine/engine.ts';
import { type Graph, inputsOf, type Node, type Role, type ValueId, type Variable } from '../../graph/graph.ts';
import { cpuSlowdown, type Partition, partition, repeatedSegmentCount, segmentCount } from '../../graph/partition.ts';
import type { Action } from '../../memory/event.ts';
import {
  compiledCosts,
  type KernelWork,
  type RecomputedWork,
  roundingWork,
  writingWork,
} from '../recomputation/costs.ts';
import { selectRecomputed } from '../recomputation/select.ts';
import { batchMatMuls } from '../rewrites/batch-matmuls.ts';
import { chunkBarriers } from '../rewrites/chunk-loss.ts';
import { fuseReluLimit } from '../rewrites/fuse-relu-limit.ts';
import { shapeEmbeddings } from '../rewrites/shape-embeddings.ts';
import { splitBatchNorm } from '../rewrites/split-batch-norm.ts';
import { assignElementTypes } from './mixed-precision.ts';
import { comparedValues, recomputedNodes } from './recompute.ts';
import { SegmentBuilder } from './segment-builder.ts';
import { StepValues } from './step-values.ts';

export interface OutlineOptions {
  precision: EngineSettings['precision'];
  /** Used only to estimate costs. Defaults to the CPU. */
  device?: EngineSettings['device'];
  recycling: boolean;
  /** See {@link partition}. */
  forwardSegments?: number | undefined;
  /** See {@link selectRecomputed}. */
  recomputation?: number | undefined;
  /** The names of the weights of which a rank keeps only its shard. */
  shardedWeights?: ReadonlySet<string> | undefined;
}

const analyses = new WeakMap<Graph, Map<string, unknown>>();

/** Caches an analysis, since the search outlines one graph many times. `key` must name the analysis and its options. */
function once<T>(graph: Graph, key: string, analyse: () => T): T {
  const known = analyses.get(graph) ?? new Map<string, unknown>();
  analyses.set(graph, known);
  if (!known.has(key)) known.set(key, analyse());
  return known.get(key) as T;
}

function rewrite(captured: Graph): Graph {
  return once(captured, 'rewrite', () => shapeEmbeddings(splitBatchNorm(batchMatMuls(fuseReluLimit(captured)))));
}

/** @param hasPeers whether there is communication to overlap */
export function defaultForwardSegments(captured: Graph, device: EngineSettings['device'], hasPeers: boolean): number {
  const slowdown = device === 'cpu' && hasPeers ? cpuSlowdown : 1;
  const { repeats } = captured;
  if (repeats === undefined) return segmentCount(rewrite(captured), slowdown);
  return Math.max(segmentCount(captured, slowdown), repeatedSegmentCount(captured, repeats, device));
}

/** Bytes moved per byte written. AdamW with clipping moves 32 bytes per parameter and writes 12 of them. */
const trafficPerWrittenByte = { update: 32 / 12, copy: 2 };

/** Groups the nodes of a captured graph into segments, and builds a new graph with one node per segment. */
export class Outliner {
  /** The captured graph after rewrites. */
  readonly source: Graph;
  readonly step: StepValues;
  readonly middle: number;
  /** The whole tensor of each sharded weight that the graph has, by name. */
  readonly sharded: ReadonlyMap<string, ValueId>;
  readonly recomputation: RecomputedWork;
  /** The kernels of each node, by its id. */
  readonly work: KernelWork[][] = [];
  /** The kernels of each segment. */
  readonly #segmentWork: readonly KernelWork[][];
  readonly #segmentOf: Partition['segmentOf'];
  readonly #recomputed: ReadonlySet<Node>;
  /** The segment of the node that produces each value or, for a variable, first reads it. */
  readonly #firstSegment = new Map<ValueId, number>();
  readonly #nodes: Node[] = [];

  constructor(captured: Graph, options: OutlineOptions) {
    const { precision, device = 'cpu', recycling, forwardSegments, recomputation = 0, shardedWeights } = options;
    const graph = rewrite(captured);
    this.source = graph;
    const parts = once(graph, `partition ${forwardSegments}`, () => partition(graph, forwardSegments));
    this.middle = parts.middle;
    this.#segmentOf = parts.segmentOf;
    const weights = [...graph.variables, ...graph.constants.map(({ weight = '', value }) => ({ name: weight, value }))];
    this.sharded = new Map(weights.flatMap(({ name, value }) => (shardedWeights?.has(name) ? [[name, value]] : [])));
    const typing = `${device} ${precision} ${[...this.sharded.values()].join()}`;
    const types = once(graph, `types ${typing}`, () =>
      assignElementTypes(graph, precision, new Set(this.sharded.values())),
    );
    const costs = once(graph, `costs ${typing}`, () => compiledCosts(graph, types, { device, precision }));
    const inlined = once(graph, `inlined ${recycling}`, () => recomputedNodes(graph, recycling));
    const selected = once(graph, `selected ${typing} ${recycling} ${forwardSegments} ${recomputation}`, () =>
      selectRecomputed({ graph, partition: parts, costs, inlined, pinned: comparedValues(graph) }, recomputation),
    );
    this.#recomputed = inlined.union(selected);
    this.step = new StepValues(graph, types, this.#recomputed);
    const forward = graph.nodes.filter(({ role }) => role === 'forward');
    this.recomputation = { forward: forward.map(costs.workOf), recomputed: [...selected].map(costs.workOf) };
    const computed = Map.groupBy(graph.nodes, ({ id }) => parts.segmentOf[id]!);
    const repeated = Map.groupBy(selected, ({ id }) => 2 * parts.middle - parts.segmentOf[id]!);
    this.#segmentWork = Array.from({ length: 2 * parts.middle + 1 }, (_, at) =>
      [...(computed.get(at) ?? []), ...(repeated.get(at) ?? [])].map(costs.workOf),
    );
    for (const node of this.source.nodes.toReversed()) {
      for (const id of [...inputsOf(node), ...node.outputs])
        this.#firstSegment.set(id, parts.segmentOf[node.id] as number);
    }
  }

  /** New builders for segments 0 to `last`, each with its share of the graph's nodes. */
  segments(last: number): SegmentBuilder[] {
    const segments = Array.from({ length: last + 1 }, () => new SegmentBuilder(this.step));
    const barriers = chunkBarriers(this.source);
    for (const node of this.source.nodes) {
      const segment = segments[this.#segmentOf[node.id] as number];
      const awaited = barriers.get(node);
      if (!this.#recomputed.has(node)) segment?.compute(node);
      if (awaited !== undefined) segment?.barrier([...node.outputs, ...awaited]);
    }
    return segments;
  }

  /** The backward segment that completes the variable's gradient. It mirrors the variable's first forward use. */
  gradientSegment({ value, localGradient }: Variable): number {
    // Clamp to the middle, since a custom gradient can read a weight that the forward pass does not use.
    const firstUse = Math.min(this.#firstSegment.get(value) ?? Infinity, this.middle);
    return Math.max(2 * this.middle - firstUse, this.#firstSegment.get(localGradient) ?? 0);
  }

  /** The layer to which timelines attribute the first use of a weight. */
  layerOf(weight: ValueId): number {
    return this.#firstLayer(this.#firstSegment.get(weight) ?? this.middle);
  }

  /** Makes `segment` return a float32 copy of `id` as `output`, for the host to read. */
  expose(segment: SegmentBuilder, id: ValueId, output: ValueId): void {
    segment.saved.set(output, segment.call('Identity', { x: segment.use(id) }, this.step.typeOf(output)));
  }

  /**
   * Turns finished segments into nodes. A node returns only the values that another segment or the host reads. All
   * uploads come first, because an upload between two segments would stall the GPU.
   */
  link(segments: readonly SegmentBuilder[], read: readonly ValueId[]): { uploads: Action[]; runs: Action[] } {
    const needed = new Set([...read, ...segments.flatMap(({ parameters }) => [...parameters.keys()])]);
    const uploads: Action[] = [
      ...this.source.feeds.map(({ value }, feed) => ({ kind: 'feed', feed, value }) as const),
      ...this.source.randomInputs.map(
        ({ value }, randomInput) => ({ kind: 'sampleRandom', randomInput, value }) as const,
      ),
    ].filter(({ value }) => needed.has(value));
    const runs = segments.map((segment, at) => {
      const { randomInputs } = segment;
      const keys =
        randomInputs.length === 0 ? [] : [this.step.add({ shape: [randomInputs.length, 2], type: 'i32' }, 'int32')];
      uploads.push(...keys.map((value) => ({ kind: 'randomKeys', randomInputs, value }) as const));
      const outputs = [...segment.saved.keys()].filter((id) => needed.has(id));
      const role = at < this.middle || this.source.loss === undefined ? 'forward' : 'backward';
      const run = this.addNode(segment, { role, layer: this.#firstLayer(at) }, outputs, keys);
      this.work[run.node] = [...this.work[run.node]!, ...this.#segmentWork[at]!];
      return run;
    });
    return { uploads, runs };
  }

  addNode(
    segment: SegmentBuilder,
    place: { role: Role; layer: number },
    outputs: readonly ValueId[] = [],
    keys: readonly ValueId[] = [],
  ): Extract<Action, { kind: 'run' }> {
    const id = this.#nodes.length;
    const inputs = { tensors: [...segment.parameters.keys(), ...keys] };
    const attrs = { computation: { ...segment.build(outputs), isReplicated: place.role === 'update' } };
    this.#nodes.push({ id, kernel: segmentKernel, inputs, attrs, outputs, ...place });
    // Count the writing of results only for a copy segment. In other segments, the kernels' work already includes it.
    const written = place.role === 'copy' ? attrs.computation : { ...attrs.computation, results: [] };
    const optimizes = written.calls.some(({ kernel }) => kernel === 'ApplyOptimizer');
    this.work.push([
      writingWork(written, trafficPerWrittenByte[optimizes ? 'update' : 'copy']),
      ...roundingWork(written),
    ]);
    return { kind: 'run', node: id };
  }

  /** The graph of all nodes added so far. */
  graph(): Graph {
    return {
      ...this.source,
      values: this.step.values,
      nodes: this.#nodes,
      constants: this.source.constants.filter(({ value }) => this.step.sourceOf(value) === undefined),
      variables: this.source.variables.map((variable) => ({ ...variable, constraint: undefined })),
    };
  }

  /** A segment's first layer, to which timelines attribute the segment and its buckets. */
  #firstLayer(segment: number): number {
    const forward = Math.min(segment, 2 * this.middle - segment);
    const { variables, layerCount } = this.source;
    const later = variables.filter(
      ({ value, kind }) => kind !== 'accumulated' && (this.#firstSegment.get(value) ?? 0) >= forward,
    );
    return Math.min(layerCount, ...later.map(({ layer }) => layer));
  }
}
