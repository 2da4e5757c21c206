import type { TrainingState } from '../checkpoint/state.ts';
import { shardCount, withoutSlots } from '../checkpoint/state-buffer.ts';
import { shardingOf } from '../communication/schedule/sharding.ts';
import { stateLayout } from '../compile/initial-state.ts';
import type { AfterStep, AfterStepInputs } from './after-step.ts';
import { MemorySnapshots } from './memory-snapshots.ts';
import type { RunRequest } from './messages.ts';
import type { Trainer } from './trainer.ts';

/**
 * Decides when a timed checkpoint or an in-memory snapshot is due, and copies the training state to host memory. The
 * main thread then writes each checkpoint to storage while training continues.
 */
export class Checkpointer {
  /** Whether this rank's state is part of a checkpoint. */
  readonly saves: boolean;
  readonly #request: RunRequest;
  readonly #trainer: Trainer;
  /** In sharded training, the index of the all-reduce buffer that the ranks use to agree on when to checkpoint. */
  readonly #voteBucket: number | undefined;
  readonly #memorySnapshots: MemorySnapshots | undefined;
  /** The start of the checkpoint interval: when the first step after the last checkpoint began. */
  #intervalStartMs: number | undefined;
  #hasSkippedCheckpoint = false;
  #isVoting = false;
  #copiedStep: number | undefined;

  constructor(request: RunRequest, trainer: Trainer) {
    this.saves = request.rank === 0 || shardCount(stateLayout(request.training)) !== undefined;
    this.#request = request;
    this.#trainer = trainer;
    this.#voteBucket = shardingOf(request.training.buckets)?.checkpointVote;
    this.#memorySnapshots = request.snapshotBuffer && new MemorySnapshots(request.snapshotBuffer, request.clock);
  }

  /** Starts the interval of `checkpoint.everySeconds`, unless the interval has already started. */
  beforeStep(): void {
    const { rank, clock, checkpointEverySeconds } = this.#request;
    if (rank === 0 && checkpointEverySeconds !== undefined) this.#intervalStartMs ??= clock();
  }

  /**
   * Whether a timed checkpoint or snapshot is due. All ranks must call this method in every step, because sharded
   * training decides with an all-reduce.
   */
  poll(): Pick<AfterStepInputs, 'isCheckpointTime' | 'isSnapshotTime'> {
    const { clock, checkpointEverySeconds = Infinity } = this.#request;
    const startMs = this.#intervalStartMs;
    const isIntervalOver = startMs !== undefined && clock() >= startMs + 1000 * checkpointEverySeconds;
    const isWanted = isIntervalOver || (this.#hasSkippedCheckpoint && this.#canCopy());
    return {
      isCheckpointTime: this.#vote(isWanted),
      isSnapshotTime: this.#memorySnapshots?.isDue === true,
    };
  }

  /** Takes a checkpoint or an in-memory snapshot if one is due. {@link finish} handles the final state. */
  async save({ shouldCheckpoint }: AfterStep): Promise<void> {
    if (shouldCheckpoint) {
      this.#intervalStartMs = undefined;
      this.#hasSkippedCheckpoint = false;
      this.#endVote();
      if (this.saves && this.#trainer.shouldContinue()) await this.#checkpoint();
    }
    this.#snapshotToMemory();
  }

  /**
   * Copies the weights and the optimizer state to the host. All pending weight updates must have been applied. The
   * checkpoint writer must not be reading an earlier step from the host buffer.
   */
  copyState(): TrainingState {
    const trainer = this.#trainer;
    const state = { ...trainer.position(), tensors: this.#copyToHost() };
    // Check for a failed all-reduce only after the copy. If an all-reduce fails during the copy, the copied weights are
    // invalid.
    trainer.context.reducer.check();
    if (this.#request.stateLock === undefined || !trainer.shouldContinue())
      trainer.weights.diagnose(state.step - 1, state);
    return state;
  }

  async finish(): Promise<TrainingState> {
    this.#endVote();
    await this.#request.stateLock?.released();
    return this.copyState();
  }

  async #checkpoint(): Promise<void> {
    const { post, clock, agreeOnCheckpoint } = this.#request;
    // If the previous checkpoint is still being written, skip this one. Waiting could make all-reduces time out.
    const isReady = this.#canCopy();
    if (!((await agreeOnCheckpoint?.(isReady)) ?? isReady)) {
      this.#hasSkippedCheckpoint = true;
      const step = this.#trainer.completedSteps;
      const message = `skipped the checkpoint of step ${step}: the previous one is still being written`;
      return post({ kind: 'warning', message });
    }
    const startedMs = clock();
    const state = this.copyState();
    post({ kind: 'checkpoint', state, pauseSeconds: (clock() - startedMs) / 1000 });
  }

  /** Takes an in-memory snapshot if one is due, or if the group is stopping because a pod is terminating. */
  #snapshotToMemory(): void {
    const snapshots = this.#memorySnapshots;
    const trainer = this.#trainer;
    if (snapshots === undefined || trainer.drainMs === undefined) return;
    if (trainer.shouldContinue() ? !snapshots.isDue : !trainer.wasStopped) return;
    const position = trainer.position();
    const costMs = snapshots.take(position.step, trainer.drainMs, (targets) => {
      trainer.weights.save(position.step, targets);
      trainer.context.reducer.check();
    });
    this.#request.post({ kind: 'memorySnapshot', position, pauseSeconds: costMs / 1000 });
  }

  /** False while the host buffer holds an earlier step's state that is still being written to storage. */
  #canCopy(): boolean {
    return this.#request.stateLock?.isHeld !== true || this.#copiedStep === this.#trainer.completedSteps;
  }

  #copyToHost(): TrainingState['tensors'] {
    const { weights, completedSteps } = this.#trainer;
    const { state, stateLock } = this.#request;
    if (stateLock === undefined) return weights.save(completedSteps).tensors;
    // If this rank saves no checkpoint, copy its weights but not its optimizer state. The weights are needed to check
    // that all ranks finish with the same weights.
    const tensors = this.saves ? state.tensors : withoutSlots(state.tensors);
    if (this.#copiedStep !== completedSteps) weights.save(completedSteps, tensors);
    this.#copiedStep = completedSteps;
    return tensors;
  }

  /**
   * Whether a checkpoint is due. In sharded training, the ranks must agree, so this method starts an all-reduce of
   * `isWanted`. The next call of this method reads the result, and returns true if any rank wanted a checkpoint.
   */
  #vote(isWanted: boolean): boolean {
    if (this.#voteBucket === undefined) return isWanted;
    if (this.#endVote()) return true;
    this.#request.reducer.submitValues(this.#voteBucket, Float32Array.of(Number(isWanted)));
    this.#isVoting = true;
    return false;
  }

  #endVote(): boolean {
    const wasVoting = this.#isVoting;
    this.#isVoting = false;
    return wasVoting && this.#request.reducer.awaitValues(this.#voteBucket!)[0] !== 0;
  }
}
