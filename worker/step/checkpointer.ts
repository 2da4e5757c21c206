import { setTimeout as sleep } from 'node:timers/promises';
import type { TrainingState } from '../checkpoint/state.ts';
import { shardCount, withoutSlots } from '../checkpoint/state-buffer.ts';
import { shardingOf } from '../communication/schedule/sharding.ts';
import { stateLayout } from '../compile/initial-state.ts';
import type { AfterStep, AfterStepInputs } from './after-step.ts';
import { isExtraDue } from './extra-checkpoint.ts';
import { MemorySnapshots } from './memory-snapshots.ts';
import type { RunRequest } from './messages.ts';
import type { Trainer } from './trainer.ts';

/** A regular checkpoint is one that the job's settings ask for. A job that has lost workers also saves extra ones. */
type Wish = 'none' | 'extra' | 'regular';

/** The ranks sum their votes. Only rank 0 votes for an extra checkpoint, so a sum of 1 or more means a regular one. */
const votes: Readonly<Record<Wish, number>> = { none: 0, extra: 0.5, regular: 1 };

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
  /** The start of the checkpoint interval: when the first step after the last regular checkpoint began. */
  #intervalStartMs: number | undefined;
  /** When the first step after the last checkpoint of either kind began. */
  #extraStartMs: number | undefined;
  #stepStartMs = 0;
  /** What the latest {@link poll} has found due. */
  #due: Wish = 'none';
  #wasLastExtra = false;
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

  /** Starts the intervals until the next checkpoints, unless they have already started. */
  beforeStep(): void {
    const { rank, clock, checkpointEverySeconds } = this.#request;
    if (rank > 0 || checkpointEverySeconds === undefined) return;
    this.#stepStartMs = clock();
    this.#intervalStartMs ??= this.#stepStartMs;
    this.#extraStartMs ??= this.#stepStartMs;
  }

  /**
   * Whether a timed checkpoint or snapshot is due. All ranks must call this method in every step, because sharded
   * training decides with an all-reduce.
   */
  poll(): Pick<AfterStepInputs, 'isCheckpointTime' | 'isSnapshotTime'> {
    this.#due = this.#vote(this.#wish());
    return {
      isCheckpointTime: this.#due !== 'none',
      isSnapshotTime: this.#memorySnapshots?.isDue === true,
    };
  }

  /** Takes a checkpoint or an in-memory snapshot if one is due. {@link finish} handles the final state. */
  async save({ shouldCheckpoint }: AfterStep): Promise<void> {
    if (shouldCheckpoint) {
      const isExtra = this.#due === 'extra' && this.#trainer.completedSteps % this.#request.checkpointEverySteps !== 0;
      if (!isExtra) {
        this.#intervalStartMs = undefined;
        this.#hasSkippedCheckpoint = false;
      }
      this.#endVote();
      if (this.saves && this.#trainer.shouldContinue()) await this.#checkpoint(isExtra);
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

  #wish(): Wish {
    const { clock, steps, checkpointEverySteps, checkpointEverySeconds = Infinity, extraCheckpoint } = this.#request;
    if (this.#hasSkippedCheckpoint && this.#canCopy()) return 'regular';
    if (this.#intervalStartMs === undefined) return 'none';
    const nowMs = clock();
    const intervalLeftSeconds = checkpointEverySeconds - (nowMs - this.#intervalStartMs) / 1000;
    if (intervalLeftSeconds <= 0) return 'regular';
    if (extraCheckpoint?.next === undefined || !this.#canCopy()) return 'none';

    // A vote takes effect one step later, so it is cast for the end of that step.
    const lagSteps = this.#voteBucket === undefined ? 0 : 1;
    const stepSeconds = (nowMs - this.#stepStartMs) / 1000;
    const step = this.#trainer.completedSteps + lagSteps;
    const regularStep = Math.min(steps, Math.ceil(step / checkpointEverySteps) * checkpointEverySteps);
    const position = {
      sinceCheckpointSeconds: (nowMs - this.#extraStartMs!) / 1000 + lagSteps * stepSeconds,
      untilRegularSeconds: Math.min(intervalLeftSeconds, (regularStep - step) * stepSeconds),
    };
    return isExtraDue(extraCheckpoint.next, position) ? 'extra' : 'none';
  }

  async #checkpoint(isExtra: boolean): Promise<void> {
    const { post, clock, agreeOnCheckpoint, extraCheckpoint, stateLock, maxCheckpointWaitMs = 0 } = this.#request;
    // An extra checkpoint that is slower than expected must not cost the job a regular one.
    if (!isExtra && this.#wasLastExtra && !this.#canCopy())
      await Promise.race([stateLock?.released(), sleep(maxCheckpointWaitMs, undefined, { ref: false })]);
    // If the previous checkpoint is still being written, skip this one. Waiting could make all-reduces time out.
    const isReady = this.#canCopy();
    if (!((await agreeOnCheckpoint?.(isReady)) ?? isReady)) {
      if (isExtra) return;
      this.#hasSkippedCheckpoint = true;
      const step = this.#trainer.completedSteps;
      const message = `skipped the checkpoint of step ${step}: the previous one is still being written`;
      return post({ kind: 'warning', message });
    }
    this.#wasLastExtra = isExtra;
    this.#extraStartMs = undefined;
    if (extraCheckpoint !== undefined) extraCheckpoint.next = undefined;
    const startedMs = clock();
    const state = this.copyState();
    post({ kind: 'checkpoint', state, pauseSeconds: (clock() - startedMs) / 1000, ...(isExtra && { isExtra }) });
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
   * Returns which checkpoint is due. In sharded training, the ranks must agree, so this method starts an all-reduce of
   * `wish`. The next call of this method reads the result, and returns what any rank has wanted.
   */
  #vote(wish: Wish): Wish {
    if (this.#voteBucket === undefined) return wish;
    const sum = this.#endVote();
    if (sum > 0) return sum >= votes.regular ? 'regular' : 'extra';
    this.#request.reducer.submitValues(this.#voteBucket, Float32Array.of(votes[wish]));
    this.#isVoting = true;
    return 'none';
  }

  /** Returns the sum of the votes, or 0 if none were cast. */
  #endVote(): number {
    const wasVoting = this.#isVoting;
    this.#isVoting = false;
    return wasVoting ? this.#request.reducer.awaitValues(this.#voteBucket!)[0]! : 0;
  }
}
