import type { CompiledTraining } from '../compile/build.ts';
import { planConstraint } from '../compile/plan-step.ts';
import { nodeBytes } from '../compile/plan-target.ts';
import type { Schedule } from '../memory/event.ts';
import type { StepContext } from './step-context.ts';
import { trainStep } from './train-step.ts';
import { openLedger, type Weights } from './weights.ts';

/** Applies Keras-style weight constraints on an eager engine. Each constraint is planned and run as a small graph. */
export class Constraints {
  readonly #steps = new Map<number, { schedule: Schedule; context: StepContext }>();

  constructor({ graph, request }: CompiledTraining, weights: Weights, context: Omit<StepContext, 'constrain'>) {
    const { engine, recycling } = request;
    for (const { index, constraint } of graph.variables) {
      if (constraint === undefined) continue;
      const { first } = planConstraint(constraint, nodeBytes(engine, constraint), recycling);
      const apply: StepContext['optimizer']['apply'] = (variable, allowed, step) =>
        weights.assign(variable, allowed, 1, step);
      const ledger = openLedger(engine, constraint, weights);
      const overrides = {
        graph: constraint,
        ledger,
        optimizer: { ...context.optimizer, apply },
        constrain: () => undefined,
      };
      this.#steps.set(index, { schedule: first, context: { ...context, ...overrides } });
    }
  }

  /** Applies the variable's constraint, if it has one. Call this method after the optimizer updates the variable. */
  apply(variable: number, step: number): void {
    const found = this.#steps.get(variable);
    if (found !== undefined) trainStep(found.schedule, found.context, [], step);
  }

  free(): void {
    for (const { context } of this.#steps.values()) {
      for (const { value } of context.graph.constants) context.ledger.release(value);
    }
  }
}
