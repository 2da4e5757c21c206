import type { Sharding } from '../communication/schedule/sharding.ts';
import { tensorNames } from '../compile/initial-state.ts';
import { elementsOf } from '../engine/tensor.ts';
import type { Variable } from '../graph/graph.ts';
import { variablesOf } from '../memory/actions.ts';
import type { RunRequest } from './messages.ts';
import { download } from './state-transfer.ts';
import type { StepContext } from './step-context.ts';
import { trainStep } from './train-step.ts';

/**
 * Collects a sharded optimizer's state on rank 0, like `ZeroRedundancyOptimizer.consolidate_state_dict`, so that
 * checkpoints do not depend on the world size. The copy is separate from the state buffer: otherwise all ranks would
 * have to wait until the previous checkpoint is written.
 */
export class Consolidator {
  /** On rank 0, the whole optimizer slots as of the last consolidation, by tensor name. Empty on other ranks. */
  readonly slots: Map<string, Float32Array>;
  readonly #request: RunRequest;
  readonly #sharding: Sharding;
  /** The entries of {@link slots} that no longer refer to the initial state. */
  readonly #allocated = new Set<string>();
  /** The completed steps that {@link slots} are of. */
  #step: number;
  #isVoting = false;

  constructor(request: RunRequest, sharding: Sharding) {
    this.#request = request;
    this.#sharding = sharding;
    this.#step = request.state.step;
    this.slots = new Map(request.rank === 0 ? request.state.tensors.map(({ name, data }) => [name, data]) : []);
  }

  /**
   * Whether any rank wanted a checkpoint at the previous call. All ranks call it after every optimizer step. The delay
   * hides the latency of the all-reduce.
   */
  agreeOnCheckpoint(wantsCheckpoint: boolean): boolean {
    if (this.#endVote()) return true;
    this.#request.reducer.submitCounts(this.#sharding.checkpointVote, Float32Array.of(Number(wantsCheckpoint)));
    this.#isVoting = true;
    return false;
  }

  /**
   * Updates {@link slots} to the completed `step`, and returns whether they were older. All ranks must call it for the
   * same steps, with a drained pipeline. Throws AllReduceError.
   */
  consolidate(context: StepContext, step: number): boolean {
    if (step === this.#step) return false;
    this.#step = step;
    const { graph, plan } = this.#request.training;
    const trained = variablesOf(this.#sharding.reduceScatters).filter((at) => graph.variables[at]?.kind === 'trained');
    for (const [slot, gather] of plan.slotGathers?.entries() ?? []) {
      const reader: StepContext['reader'] = (handle, which) => {
        const data = this.#target(trained[which] as number, slot);
        if (data !== undefined) download(context.engine, [{ name: '', shape: [data.length], handle, data }]);
        return { data: data ?? new Float32Array(), transfer: 0 };
      };
      trainStep(gather, { ...context, reader }, [], 0);
    }
    return true;
  }

  /** Completes the pending vote and discards it. */
  cancelVote(): void {
    this.#endVote();
  }

  #endVote(): boolean {
    const wasVoting = this.#isVoting;
    this.#isVoting = false;
    return wasVoting && this.#request.reducer.awaitCounts(this.#sharding.checkpointVote)[0] !== 0;
  }

  #target(index: number, slot: number): Float32Array | undefined {
    const { training, rank } = this.#request;
    if (rank > 0) return undefined;
    const variable = training.graph.variables[index] as Variable;
    const name = tensorNames(variable, training.optimizer)[slot + 1] as string;
    if (!this.#allocated.has(name)) this.slots.set(name, new Float32Array(elementsOf(variable.shape)));
    this.#allocated.add(name);
    return this.slots.get(name);
  }
}
