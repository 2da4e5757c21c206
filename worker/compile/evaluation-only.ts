import { ConfigurationError } from '../errors/program-error.ts';
import { layerTree } from '../layers/layer-tree.ts';
import type { TrainingProgram } from '../program/define.ts';

/**
 * Adapts a program for a job with `steps: 0`, which only validates its initial model. Layers are frozen, so that they
 * need no memory for gradients or optimizer state. The last layer stays trainable, because the training state must have
 * at least one trainable weight.
 * @throws ConfigurationError if the program has no validation
 */
export function forEvaluation(program: TrainingProgram): TrainingProgram {
  if (program.validation === undefined) {
    const problem = 'training.steps is 0, which only validates, but the program has no validation data';
    throw new ConfigurationError([`${problem}; give it some, or train for at least one step`]);
  }
  return {
    ...program,
    async model(...parameters) {
      const model = await program.model(...parameters);
      const trained = layerTree(model).members.filter(({ weights }) => weights.some(({ isTrainable }) => isTrainable));
      for (const { layer } of trained.slice(0, -1)) layer.trainable = false;
      return model;
    },
    optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
    validation: { ...program.validation, onStart: true },
  };
}
