import type { TrainingState } from '../checkpoint/state.ts';
import { withoutSlots } from '../checkpoint/state-buffer.ts';
import { shardingOf } from '../communication/schedule/sharding.ts';
import type { AfterStep, AfterStepInputs } from './after-step.ts';
import { Consolidator } from './consolidator.ts';
import { MemorySnapshots } from './memory-snapshots.ts';
import type { RunRequest } from './messages.ts';
import type { Trainer } from './trainer.ts';

/**
 * Decides when a timed checkpoint or an in-memory snapshot is due, and copies the trainer's state to the host. The main
 * thread writes a copy to storage while training continues.
 */
export class Checkpointer {
  readonly #request: RunRequest;
  readonly #trainer: Trainer;
  readonly #consolidator: Consolidator | undefined;
  readonly #memorySnapshots: MemorySnapshots | undefined;
  /** When the first step after the last checkpoint began. A slow snapshot must not use up the next interval. */
  #intervalStartMs: number | undefined;
  #hasSkippedCheckpoint = false;
  /** The step that the state buffer holds. */
  #snapshotStep: number | undefined;

  constructor(request: RunRequest, trainer: Trainer) {
    const sharding = shardingOf(request.training.buckets);
    this.#request = request;
    this.#trainer = trainer;
    this.#consolidator = sharding && new Consolidator(request, sharding);
    this.#memorySnapshots = request.snapshotBuffer && new MemorySnapshots(request.snapshotBuffer, request.clock);
  }

  /** Starts the interval of checkpoint.everySeconds unless it is running. */
  beforeStep(): void {
    const { rank, clock, checkpointEverySeconds } = this.#request;
    if (rank === 0 && checkpointEverySeconds !== undefined) this.#intervalStartMs ??= clock();
  }

  /** What is due by the clock. All ranks call it once per step, since those of a sharded optimizer vote. */
  poll(accumulates: boolean): Pick<AfterStepInputs, 'isCheckpointTime' | 'isSnapshotTime'> {
    if (accumulates) return {};
    const { clock, checkpointEverySeconds = Infinity } = this.#request;
    const startMs = this.#intervalStartMs;
    const isIntervalOver = startMs !== undefined && clock() >= startMs + 1000 * checkpointEverySeconds;
    const isWanted = isIntervalOver || (this.#hasSkippedCheckpoint && this.#canSnapshot());
    return {
      isCheckpointTime: this.#consolidator?.agreeOnCheckpoint(isWanted) ?? isWanted,
      isSnapshotTime: this.#memorySnapshots?.isDue === true,
    };
  }

  /**
   * Gathers a sharded optimizer's state if a checkpoint is due or training is complete. It precedes validation, after
   * which a stop request may keep other ranks from joining a collective.
   */
  prepare({ shouldCheckpoint }: AfterStep): void {
    if (shouldCheckpoint) {
      this.#intervalStartMs = undefined;
      this.#hasSkippedCheckpoint = false;
    }
    if (shouldCheckpoint || this.#trainer.completedSteps === this.#request.steps) this.#consolidate();
  }

  /** Takes the checkpoint and the in-memory snapshot that are due. The final state is saved from {@link finish}. */
  save({ shouldCheckpoint }: AfterStep): void {
    if (shouldCheckpoint && this.#request.rank === 0 && this.#trainer.shouldContinue()) this.#checkpoint();
    this.#snapshotToMemory();
  }

  /**
   * Copies weights and optimizer state to the host. Requires a drained pipeline, and that the checkpoint writer does
   * not read an earlier step. A sharded optimizer's slots are current only if a checkpoint is due, or at the end.
   */
  snapshot(): TrainingState {
    const trainer = this.#trainer;
    const state = { ...trainer.position(), tensors: this.#copyToHost() };
    // Checked after the copy: an all-reduce that fails during it leaves invalid weights.
    trainer.context.reducer.check();
    if (this.#request.snapshotLock === undefined || !trainer.shouldContinue())
      trainer.weights.diagnose(state.step - 1, state);
    return state;
  }

  /** Takes the final snapshot. */
  async finish(): Promise<TrainingState> {
    this.#consolidate();
    await this.#request.snapshotLock?.released();
    return this.snapshot();
  }

  #checkpoint(): void {
    const { post, clock } = this.#request;
    // Waiting for slow storage would stall all ranks until their all-reduce times out.
    if (!this.#canSnapshot()) {
      this.#hasSkippedCheckpoint = true;
      const step = this.#trainer.completedSteps;
      const message = `skipped the checkpoint of step ${step}: the previous one is still being written`;
      return post({ kind: 'warning', message });
    }
    const startedMs = clock();
    const state = this.snapshot();
    post({ kind: 'snapshot', state, pauseSeconds: (clock() - startedMs) / 1000 });
  }

  /** Also taken if the group stops because a pod is terminating. */
  #snapshotToMemory(): void {
    const [snapshots, trainer] = [this.#memorySnapshots, this.#trainer];
    if (snapshots === undefined || trainer.drainMs === undefined) return;
    if (trainer.shouldContinue() ? !snapshots.isDue : !trainer.wasStopped) return;
    const position = trainer.position();
    const costMs = snapshots.take(position.step, trainer.drainMs, (targets) => {
      trainer.weights.save(position.step, targets);
      trainer.context.reducer.check();
    });
    this.#request.post({ kind: 'memorySnapshot', position, pauseSeconds: costMs / 1000 });
  }

  /** False while the checkpoint writer reads an earlier step from the state buffer. */
  #canSnapshot(): boolean {
    return this.#request.snapshotLock?.isHeld !== true || this.#snapshotStep === this.#trainer.completedSteps;
  }

  #copyToHost(): TrainingState['tensors'] {
    const { state, rank, snapshotLock } = this.#request;
    const { weights, completedSteps } = this.#trainer;
    if (snapshotLock === undefined)
      return weights.save(completedSteps, undefined, this.#consolidator?.slots).tensors.filter(({ shard }) => !shard);
    // Other ranks only compare their final weights.
    const tensors = rank === 0 ? state.tensors : withoutSlots(state.tensors);
    if (this.#snapshotStep !== completedSteps) weights.save(completedSteps, tensors, this.#consolidator?.slots);
    this.#snapshotStep = completedSteps;
    return tensors;
  }

  #consolidate(): void {
    const { context, completedSteps } = this.#trainer;
    this.#consolidator?.cancelVote();
    // The snapshot of a best model may hold this step's weights with older slots.
    if (this.#consolidator?.consolidate(context, completedSteps)) this.#snapshotStep = undefined;
  }
}
