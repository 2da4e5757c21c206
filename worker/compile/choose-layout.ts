import type { Convolutions } from '../checkpoint/convolutions.ts';
import type { ConvolutionChoices } from '../engine/convolutions.ts';
import type { Engine } from '../engine/engine.ts';
import type { ImageFormat } from '../engine/formats.ts';
import type { Graph, Node, Value } from '../graph/graph.ts';
import { layOut } from '../graph/layout/layout.ts';
import type { Plan } from '../memory/plan.ts';
import { chooseWorkspaces } from '../memory/workspaces.ts';

/** How a training's convolutions are computed, and why. */
export interface Layout {
  images: ImageFormat;
  /** The largest workspace of a convolution. */
  workspaceBytes: number;
  /** With this another rank, or a restarted training, computes convolutions in the same way. */
  convolutions: Convolutions;
  /** Sentences for people. They contain measured times, so they differ between ranks. */
  reasons: readonly string[];
}

/** A graph as it is computed. Without `layout` it is as it was captured. */
export interface LaidOut {
  graph: Graph;
  layout?: Layout;
}

/** Share of the time that another layout must save. Ranks measure slightly different times, and should choose the same. */
const worthwhile = 0.05;
/** Bytes that a Transpose reads and writes on a GPU. */
const bytesPerMillisecond = 2e9;

/**
 * Chooses the layout of images and filters, and the algorithm of each convolution. If the training has computed them
 * `before`, on the same kind of GPU and with the same graph, it keeps its choice. Else it takes the layout with the
 * fastest convolutions, within the workspaces that the plan allows. The engine's first layout wins unless
 * another is 5 % faster.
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
  const obstacle = obstacleTo(before, choices, laid);
  if (obstacle === undefined) {
    return laidOut(laid, before, ['convolutions are computed by the algorithms that this training began with']);
  }
  const { graph: measured, layout } = measureLayout(engine, choices, graph, planOf);
  if (layout === undefined) return { graph: measured };
  const anew = `algorithms of convolutions are chosen anew: ${obstacle}; weights may differ in their last bits`;
  return { graph: measured, layout: { ...layout, reasons: [anew, ...layout.reasons] } };
}

/** Why the choice made before cannot be used for `laid`; undefined if it can. */
function obstacleTo(
  { convolver, images, nodes }: Convolutions,
  choices: ConvolutionChoices,
  laid: Graph,
): string | undefined {
  if (choices.convolver !== convolver)
    return `before they were chosen for ${convolver}, and this is ${choices.convolver}`;
  if (!choices.imageFormats.includes(images)) return `before images lay in ${images}, which HAYATE_GPU_LAYOUT excludes`;
  return nodes.every(({ node }) => isConvolution(laid.nodes[node]))
    ? undefined
    : 'the model has other convolutions than before';
}

function measureLayout(
  engine: Engine,
  choices: ConvolutionChoices,
  graph: Graph,
  planOf: (graph: Graph) => Plan,
): LaidOut {
  const tried = choices.imageFormats.flatMap((images) => tryOut(engine, choices, graph, images, planOf) ?? []);
  const [first, ...others] = tried;
  if (first === undefined) return { graph };
  const quick = others.filter(({ milliseconds }) => milliseconds <= (1 - worthwhile) * first.milliseconds);
  const best = quick.toSorted((a, b) => a.milliseconds - b.milliseconds)[0] ?? first;
  const { images, workspaces, algorithms } = best;
  const nodes = [...workspaces.workspaceBytes].map(([node, workspaceBytes]) => {
    const algorithm = algorithms.get(node)?.find((each) => each.workspaceBytes === workspaceBytes)?.number ?? 0;
    return { node, algorithm, workspaceBytes };
  });
  const reasons = [layoutReason(best, tried), workspaces.reason];
  return laidOut(best.graph, { convolver: choices.convolver, images, nodes }, reasons);
}

/** Writes the algorithms of `convolutions` into the nodes of a graph that has their layout. */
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

type Tried = NonNullable<ReturnType<typeof tryOut>>;

/** Undefined where there is no convolution to lay out. */
function tryOut(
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

function layoutReason(best: Tried, tried: readonly Tried[]): string {
  const time = ({ milliseconds }: Tried) => `${milliseconds.toFixed(1)} ms`;
  const others = tried.filter((each) => each !== best);
  if (others.length === 0) return `images lie in ${best.images}, which is the only layout to choose from`;
  const against = others.map((other) => {
    const isFaster = other.milliseconds < best.milliseconds;
    return `${time(other)} in ${other.images}${isFaster ? `, which is not ${100 * worthwhile} % faster` : ''}`;
  });
  return `images lie in ${best.images}: ${time(best)} a step for convolutions and transposes, ${against.join(', ')}`;
}
