import type { CompiledTraining } from '../../../worker/compile/build.ts';
import type { DeviceMemory } from '../../../worker/engine/diagnostics.ts';
import type { Reuse } from '../../../worker/memory/measured-reuse.ts';
import { singleRankReducer } from '../../../worker/step/loopback.ts';
import { runTraining } from '../../../worker/step/run.ts';

/** Engines autotune and compile during the first step and the first weight update, so those are not timed. */
const defaultWarmUpSteps = 2;

/** Observes extra steps after the timed ones. */
interface Observer {
  steps: number;
  start(): void;
  stop(): void;
}

/**
 * Trains on a single rank and times `steps` steady-state steps. Steps may overlap on the device, so each is timed from
 * the end of the previous step to its own end.
 */
export async function trainSingleRank(
  training: CompiledTraining,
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
    reducer: singleRankReducer(training),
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
        engine.resetPeak(); // exclude autotuning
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
    // Run one extra step, because the last one also applies its own update. Stopping early skips the final validation
    // and checkpoint.
    stopAfter: () => observed + 1,
  });
  const [first, last] = [endedMs[warmupSteps - 1], endedMs[counted - 1]] as [number, number];
  return {
    peakBytes: measuredPeakBytes,
    /** Peak device allocator usage during the timed steps; undefined without an allocator. */
    allocatorPeakBytes: held?.peak,
    /** Bytes that the allocator has reserved on the device. */
    allocatorReservedBytes: held?.reserved,
    /** Planned and actual buffer reuse in one step; undefined if the engine does not expose addresses. */
    reuse,
    seconds: seconds.slice(warmupSteps, counted),
    exposedSeconds: exposedSeconds.slice(warmupSteps, counted),
    /** Wall time of the timed steps divided by their number. */
    windowSeconds: (last - first) / 1000 / steps,
    /** Losses of all steps, including untimed ones. */
    losses,
    /** Whether live bytes matched the plan after every event. */
    exact,
  };
}
