/**
 * Masks the padding of a global batch that the ranks do not divide. Every term of the loss becomes a sum and a count
 * over the real samples, which `normalizeLoss` divides by the count of all ranks. See docs/design/data-and-models.md.
 */
import { type Tensor, tf } from '../../engine/tf.ts';
import { inputsOf, type Node, type SampleMaskFeed, type ValueId } from '../graph.ts';
import type { Recording } from '../recording.ts';
import { type Mask, masked } from './masks.ts';
import { type Mean, type Ratio, toRatio } from './mean.ts';

/** The arguments of a custom loss. `y` and `prediction` may be lists or records of tensors. */
export interface LossArguments {
  y: unknown;
  prediction: unknown;
  weight: Tensor | undefined;
}

export class Padding {
  readonly feed: SampleMaskFeed;
  /** Whether a custom loss is no mean over samples: it is a sum or an extremum, or it combines several samples. */
  hasUnaveragedLoss = false;
  readonly #recording: Recording;
  readonly #mask: Tensor;
  /** Runs of places that are all samples or all padding, on every rank. Only one rank has both kinds. */
  readonly #runs: { start: number; size: number }[];

  constructor(recording: Recording, batchSize: number, paddingSamples: number) {
    this.#recording = recording;
    this.#mask = recording.feed([batchSize], 'float32');
    this.feed = { part: 'sampleMask', name: 'sampleMask', value: recording.valueOf(this.#mask) };
    const tail = paddingSamples % batchSize;
    const runs = [
      { start: 0, size: batchSize - tail },
      { start: batchSize - tail, size: tail },
    ];
    this.#runs = runs.filter(({ size }) => size > 0);
  }

  /** Adds the padding to the mask of a built-in loss. */
  extend(mask: Mask): Tensor {
    return mask === undefined ? this.#mask : masked(mask, this.#mask);
  }

  /** Evaluates a custom loss without the padding. It reduces the batch itself, so it is called once for each run. */
  customLoss(loss: (given: LossArguments) => Mean[], given: LossArguments): Ratio[] {
    const mask = this.#mask;
    const termsByRun = this.#runs.map(({ start, size }) => {
      const isReal = tf.reshape(tf.slice(mask, start, 1), []);
      const firstNode = this.#recording.nodes.length;
      const means = loss(size === mask.size ? given : (sliced(given, start, size) as LossArguments));
      const scalars = means.filter((mean) => mean instanceof tf.Tensor);
      this.hasUnaveragedLoss ||= scalars.some((scalar) => this.#isUnaveraged(this.#recording.valueOf(scalar)));
      this.hasUnaveragedLoss ||= this.#recording.nodes
        .slice(firstNode)
        .some((node) => this.#combinesSamples(node, size));
      const ratios = means.map((mean) => toRatio(mean, size));
      return ratios.map(({ sum, count }) => ({ sum: tf.mul(sum, isReal), count: tf.mul(count, isReal) }));
    });
    return termsByRun.reduce((totals, terms) =>
      totals.map(({ sum, count }, at) => ({
        sum: tf.add(sum, terms[at]!.sum),
        count: tf.add(count, terms[at]!.count),
      })),
    );
  }

  /** Whether a node reduces the batch axis alone, as for a Dice loss per class, or broadcasts over pairs of samples. */
  #combinesSamples(node: Node, size: number): boolean {
    const shapeOf = (id: ValueId | undefined) => this.#recording.values[id ?? -1]?.shape ?? [];
    const output = shapeOf(node.outputs[0]);
    if (size === 1 || output.length === 0) return false;
    if (/^(Sum|Mean|Max|Min)$/.test(node.kernel)) {
      const axes = [node.attrs['axis'] ?? node.attrs['reductionIndices']].flat();
      return shapeOf(node.inputs['x'] as ValueId)[0] === size && axes.includes(0);
    }
    const operands = inputsOf(node).map(shapeOf);
    const spansOnly = (own: number, other: number) =>
      operands.some((shape) => shape.at(own - output.length) === size && (shape.at(other - output.length) ?? 1) === 1);
    return output.length >= 2 && spansOnly(0, 1) && spansOnly(1, 0);
  }

  /** A sum that is divided is taken for a mean, since that is how `tf.losses` computes one. */
  #isUnaveraged(scalar: ValueId): boolean {
    const node = this.#recording.nodes.findLast(({ outputs }) => outputs.includes(scalar));
    if (node === undefined) return false;
    if (/^(Sum|Max|Min)$/.test(node.kernel)) return true;
    return (
      /^(Reshape|Identity|Cast|Neg|Add|Sub|Multiply)$/.test(node.kernel) &&
      inputsOf(node).some((id) => this.#isUnaveraged(id))
    );
  }
}

/** Takes the same samples from each tensor of a list or record. */
function sliced(value: unknown, start: number, size: number): unknown {
  if (value === undefined) return undefined;
  if (value instanceof tf.Tensor) return tf.slice(value, start, size);
  if (Array.isArray(value)) return value.map((each) => sliced(each, start, size));
  return Object.fromEntries(Object.entries(value as object).map(([name, each]) => [name, sliced(each, start, size)]));
}
