import { override } from '../engine/override.ts';
import { type Tensor, tf, type Variable } from '../engine/tf.ts';
import { GraphError } from '../errors/graph-error.ts';
import type { Recording } from './recording.ts';

/*
 * A program's JavaScript runs only while it is traced. Each guard here makes one of its effects part of the graph, or
 * refuses it, until the guard is disposed.
 */

/** The ops of TensorFlow.js that seed themselves with Math.random. An op runs in a scope that has its name. */
const randomOps = /^(randomUniform|randomNormal|truncatedNormal|randomGamma|multinomial)__op$/;

/** Seeds each random op from `source`, which tells the recording that the op's result is no constant. */
export function guardRandomness(recording: Recording, source: () => number): Disposable {
  const random = () => {
    if (!randomOps.test(tf.engine().state.activeScope?.name ?? '')) {
      throw new GraphError(
        'unsupported',
        'Math.random would run only once, while the program is traced, and not in each step; draw with tf.randomUniform, and choose with tf.where or by multiplying, as in tf.mul(branch, tf.round(tf.randomUniform([])))',
      );
    }
    recording.pendingSeed = source();
    return recording.pendingSeed;
  };
  return override(Math, { random });
}

/** Records a weight before it is overwritten, because it may never be read. Refuses to write any other variable. */
export function guardWrites(recording: Recording, weights: ReadonlySet<Variable>): Disposable {
  const prototype: { assign: (this: Variable, value: Tensor) => void } = tf.Variable.prototype;
  const { assign } = prototype;
  return override(prototype, {
    assign(value) {
      if (!weights.has(this)) {
        const what = /\D/.test(this.name) ? `the weight ${this.name}` : 'a tf.variable';
        throw new GraphError(
          'unsupported',
          `the program writes ${what}, which the model does not track, so it would never change; create it with this.addWeight, or keep its layer in a public field of a custom layer`,
        );
      }
      recording.valueOf(this);
      assign.call(this, value);
    },
  });
}

/** Refuses a weight that is created while the model runs, because its initializer would become part of each step. */
export function guardNewWeights(): Disposable {
  const prototype = tf.layers.Layer.prototype as unknown as { addWeight: (this: { name: string }) => never };
  return override(prototype, {
    addWeight() {
      throw new GraphError(
        'unsupported',
        `${this.name} creates its weights only when it is called; build it in the outer layer's build, with inner.build(shape) and inner.built = true`,
      );
    },
  });
}
