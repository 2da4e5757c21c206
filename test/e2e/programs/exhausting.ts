import { Trainer } from '../../../worker/step/trainer.ts';

const pieceElements = 2 ** 24;
const step = Reflect.get(Trainer.prototype, 'step');

// The planner refuses a model that does not fit, so only memory that the planner does not know can exhaust the pool.
Trainer.prototype.step = function (this: Trainer, dueAfter) {
  const piece = new Float32Array(pieceElements);
  while (this.completedSteps === 0) this.context.engine.upload(piece, [pieceElements], 'float32');
  return step.call(this, dueAfter);
};

/** Fills the GPU's memory pool before its first step. */
export { default } from './small.ts';
