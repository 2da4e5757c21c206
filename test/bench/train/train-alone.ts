import type { Training } from '../../../worker/compile/build.ts';
import type { DeviceMemory } from '../../../worker/engine/diagnostics.ts';
import type { Reuse } from '../../../worker/memory/measured-reuse.ts';
import { singleRankReducer } from '../../../worker/step/loopback.ts';
import { runTraining } from '../../../worker/step/run.ts';

/**
 * Steps that do not count. In the first one, and in the first that updates weights, engines choose algorithms and
 * compile.
 */
const defaultWarmUpSteps = 2;

/** Observes further steps, after those that count. */
interface Observer {
  steps: number;
  start(): void;
  stop(): void;
}

/**
 * Trains in this process alone, and measures `steps` steps in the middle of the training. A device may get a
 * step while the last step is under way. So the time of a step is that from the end of the last step to its own end.
 */
export async function trainAlone(
  training: Training,
  steps: number,
  warmupSteps: number = defaultWarmUpSteps,
  observer?: Observer,
) {
  const counted = warmupSteps + steps;
  const observed = counted + (observer?.steps ?? 0);
  const seconds: number[] = [];
  const exposedSeconds: number[] = [];
  const losses: number[] = [];
  const endedMs: number[] = [];
  const { engine } = training.request;
  let held: DeviceMemory | undefined;
  let reuse: Reuse | undefined;
  let exact = true;
  const { measuredPeakBytes } = await runTraining({
    training,
    sums: singleRankReducer(training),
    state: training.initial,
    rank: 0,
    worldSize: 1,
    steps: Number.MAX_SAFE_INTEGER,
    checkpointEverySteps: Number.MAX_SAFE_INTEGER,
    clock: () => performance.now(),
    post: (message) => {
      if (message.kind !== 'step') return;
      endedMs.push(performance.now());
      if (message.step === warmupSteps) {
        engine.resetPeak(); // forgets what choosing algorithms took
      }
      if (message.step === counted) {
        held = engine.deviceMemory();
        observer?.start();
      }
      if (message.step === observed) observer?.stop();
      seconds.push(message.seconds);
      exposedSeconds.push(message.exposedSeconds);
      losses.push(message.loss ?? Number.NaN);
      reuse ??= message.reuse;
      if (message.warning !== undefined) {
        exact = false;
        console.error(message.warning);
      }
    },
    // The last step also takes in its own sums. A training that stops before its end evaluates and saves nothing.
    stopAfter: () => observed + 1,
  });
  const [first, last] = [endedMs[warmupSteps - 1], endedMs[counted - 1]] as [number, number];
  return {
    peakBytes: measuredPeakBytes,
    /** Most bytes that the device's own allocator held in the counted steps; undefined if there is none. */
    allocatorPeakBytes: held?.peak,
    /** Bytes that the allocator had taken from the device. */
    allocatorReservedBytes: held?.reserved,
    /** How much of the planned reuse of memory there was in one step; undefined if the engine has no addresses. */
    reuse,
    seconds: seconds.slice(warmupSteps, counted),
    exposedSeconds: exposedSeconds.slice(warmupSteps, counted),
    /**
     * Time from the end of the last step before the counted ones to the end of the last counted one, divided by their
     * number.
     */
    windowSeconds: (last - first) / 1000 / steps,
    /** Losses of all steps, also of those that do not count. */
    losses,
    /** Whether the engine held as many bytes as planned after every event. */
    exact,
  };
}
