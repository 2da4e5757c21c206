import { nodeBytes, planConstraint, type Training } from '../compile/build.ts';
import type { Schedule } from '../memory/event.ts';
import type { StepContext } from './step-context.ts';
import { trainStep } from './train-step.ts';
import { openLedger, type Weights } from './weights.ts';

/** Applies the constraints of layers to their weights. Each constraint is a small graph with a plan of its own. */
export class Constraints {
  readonly #steps = new Map<number, { stream: Schedule; on: StepContext }>();

  /** `on` is what the training's own steps work on. */
  constructor({ graph, request }: Training, weights: Weights, on: Omit<StepContext, 'constrain'>) {
    const { engine, recycling } = request;
    for (const { index, constraint } of graph.variables) {
      if (constraint === undefined) continue;
      const { first } = planConstraint(constraint, nodeBytes(engine, constraint), recycling);
      const apply: StepContext['optimizer']['apply'] = (variable, allowed, step) =>
        weights.assign(variable, allowed, 1, step);
      const ledger = openLedger(engine, constraint, weights);
      const own = { graph: constraint, ledger, optimizer: { ...on.optimizer, apply }, constrain: () => undefined };
      this.#steps.set(index, { stream: first, on: { ...on, ...own } });
    }
  }

  /** Call after an update of that variable in `step`. */
  apply(variable: number, step: number): void {
    const found = this.#steps.get(variable);
    if (found !== undefined) trainStep(found.stream, found.on, [], step);
  }

  free(): void {
    for (const { on } of this.#steps.values()) {
      for (const { value } of on.graph.constants) on.ledger.release(value);
    }
  }
}
