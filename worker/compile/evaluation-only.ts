import { ConfigurationError } from '../errors/program-error.ts';
import { leafLayers } from '../graph/layers.ts';
import type { TrainingProgram } from '../program/define.ts';

/**
 * Adapts a program to a job with `steps: 0`, which validates its initial model. Freezes the layers to save gradients
 * and optimizer state. The last layer stays trainable, because a training state needs a trained weight.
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
      const trainable = new Set(model.trainableWeights);
      const trained = leafLayers(model).filter(({ weights }) => weights.some((weight) => trainable.has(weight)));
      for (const layer of trained.slice(0, -1)) layer.trainable = false;
      return model;
    },
    optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
    validation: { ...program.validation, onStart: true },
  };
}
