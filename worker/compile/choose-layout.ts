import type { Convolutions } from '../checkpoint/convolutions.ts';
import type { ConvolutionChoices } from '../engine/convolutions.ts';
import type { Engine } from '../engine/engine.ts';
import type { ImageFormat } from '../engine/formats.ts';
import type { Graph, Node, Value } from '../graph/graph.ts';
import { layOut } from '../graph/layout/layout.ts';
import type { Plan } from '../memory/plan.ts';
import { chooseWorkspaces } from '../memory/workspaces.ts';

/** The layout and algorithms chosen for a graph's convolutions. */
export interface Layout {
  images: ImageFormat;
  /** The largest workspace of a convolution. */
  workspaceBytes: number;
  /** Lets another rank or a restarted run use the same algorithms. */
  convolutions: Convolutions;
  /** Human-readable explanations. They contain measured times, so they differ between ranks. */
  reasons: readonly string[];
}

/** The graph to execute. If `layout` is unset, it is the captured graph. */
export interface LaidOut {
  graph: Graph;
  layout?: Layout;
}

/** Fraction of time another layout must save. The margin keeps timing noise from making ranks choose differently. */
const minSpeedup = 0.05;
/** Assumed GPU memory bandwidth of a Transpose, counting reads and writes. */
const bytesPerMillisecond = 2e9;

/**
 * Chooses the image and filter layout and each convolution's algorithm. Reuses the choice in `before` if the GPU model
 * and graph are unchanged. Otherwise it picks the layout with the fastest convolutions within the plan's workspace
 * budget. The engine's first layout wins unless another is 5 % faster.
 */
export function chooseLayout(
  engine: Engine,
  graph: Graph,
  planOf: (graph: Graph) => Plan,
  before?: Convolutions,
): LaidOut {
  const { convolutions: choices } = engine;
  if (choices === undefined) return { graph };
  if (before === undefined) return measureLayout(engine, choices, graph, planOf);
  const laid = layOut(graph, before.images);
  const obstacle = reuseBlocker(before, choices, laid);
  if (obstacle === undefined) {
    return laidOut(laid, before, ['reusing the convolution algorithms that this run started with']);
  }
  const { graph: measured, layout } = measureLayout(engine, choices, graph, planOf);
  if (layout === undefined) return { graph: measured };
  const notice = `reselecting convolution algorithms: ${obstacle}; weights may differ in their last bits`;
  return { graph: measured, layout: { ...layout, reasons: [notice, ...layout.reasons] } };
}

/** Returns why the previous choice cannot be reused, or undefined if it can. */
function reuseBlocker(
  { convolver, images, nodes }: Convolutions,
  choices: ConvolutionChoices,
  laid: Graph,
): string | undefined {
  if (choices.convolver !== convolver) return `they were chosen for ${convolver}, but this is ${choices.convolver}`;
  if (!choices.imageFormats.includes(images))
    return `the previous layout was ${images}, which HAYATE_GPU_LAYOUT excludes`;
  return nodes.every(({ node }) => isConvolution(laid.nodes[node]))
    ? undefined
    : 'the convolutions of the model have changed';
}

function measureLayout(
  engine: Engine,
  choices: ConvolutionChoices,
  graph: Graph,
  planOf: (graph: Graph) => Plan,
): LaidOut {
  const tried = choices.imageFormats.flatMap((images) => benchmarkLayout(engine, choices, graph, images, planOf) ?? []);
  const [first, ...others] = tried;
  if (first === undefined) return { graph };
  const quick = others.filter(({ milliseconds }) => milliseconds <= (1 - minSpeedup) * first.milliseconds);
  const best = quick.toSorted((a, b) => a.milliseconds - b.milliseconds)[0] ?? first;
  const { images, workspaces, algorithms } = best;
  const nodes = [...workspaces.workspaceBytes].map(([node, workspaceBytes]) => {
    const algorithm = algorithms.get(node)?.find((each) => each.workspaceBytes === workspaceBytes)?.number ?? 0;
    return { node, algorithm, workspaceBytes };
  });
  const reasons = [layoutReason(best, tried), workspaces.reason];
  return laidOut(best.graph, { convolver: choices.convolver, images, nodes }, reasons);
}

/** Writes the chosen algorithms into the node attributes. `graph` must already have the chosen layout. */
function laidOut(graph: Graph, convolutions: Convolutions, reasons: readonly string[]): Required<LaidOut> {
  const { images, nodes } = convolutions;
  const chosen = new Map(nodes.map(({ node, ...attrs }) => [node, attrs]));
  const workspaceBytes = Math.max(0, ...nodes.map((node) => node.workspaceBytes));
  return {
    graph: {
      ...graph,
      nodes: graph.nodes.map((node) => ({ ...node, attrs: { ...node.attrs, ...chosen.get(node.id) } })),
    },
    layout: { images, workspaceBytes, convolutions, reasons },
  };
}

const isConvolution = (node: Node | undefined) => node?.attrs['filterFormat'] !== undefined;

type LayoutBenchmark = NonNullable<ReturnType<typeof benchmarkLayout>>;

/** Returns undefined if the graph has no convolutions. */
function benchmarkLayout(
  engine: Engine,
  choices: ConvolutionChoices,
  plain: Graph,
  images: ImageFormat,
  planOf: (graph: Graph) => Plan,
) {
  const graph = layOut(plain, images);
  const shapes = (id: number) => graph.values[id] as Value;
  const convolutions = graph.nodes.filter(isConvolution);
  if (convolutions.length === 0) return undefined;
  const algorithms = new Map(convolutions.map((node) => [node.id, choices.algorithms(node, shapes)]));
  const workspaces = chooseWorkspaces({
    plan: planOf(graph),
    nodeBytes: (node) => engine.runBytes(graph.nodes[node] as Node, shapes),
    algorithms,
  });
  const milliseconds = workspaces.milliseconds + addedBytes(plain, graph) / bytesPerMillisecond;
  return { images, graph, algorithms, workspaces, milliseconds };
}

/** Bytes read and written by the transposes that the layout has added. */
function addedBytes(plain: Graph, laid: Graph): number {
  return laid.values.slice(plain.values.length).reduce((sum, { bytes }) => sum + 2 * bytes, 0);
}

function layoutReason(best: LayoutBenchmark, tried: readonly LayoutBenchmark[]): string {
  const time = ({ milliseconds }: LayoutBenchmark) => `${milliseconds.toFixed(1)} ms`;
  const others = tried.filter((each) => each !== best);
  if (others.length === 0) return `image layout is ${best.images}, the only one available`;
  const against = others.map((other) => {
    const isFaster = other.milliseconds < best.milliseconds;
    return `${time(other)} in ${other.images}${isFaster ? `, which is not ${100 * minSpeedup} % faster` : ''}`;
  });
  return `image layout is ${best.images}: ${time(best)} per step for convolutions and transposes, ${against.join(', ')}`;
}
