import { type BuildRequest, buildTraining } from '../compile/build.ts';
import { singleRankReducer } from '../step/loopback.ts';
import { runTraining } from '../step/run.ts';

const maxSteps = 20;
const maxMs = 3000;

/**
 * Seconds that one rank takes for a step by itself. It trains a few steps and takes the fastest, since other programs
 * on the machine can only slow a step down. Throws as {@link buildTraining}.
 * @param clock monotonic milliseconds
 */
export async function timeStep(request: BuildRequest, clock: () => number): Promise<number> {
  const training = await buildTraining({ ...request, alone: true });
  const steps: number[] = [];
  const startedMs = clock();
  await runTraining({
    training,
    sums: singleRankReducer(training),
    state: training.initial,
    rank: 0,
    worldSize: 1,
    steps: maxSteps,
    checkpointEverySteps: Infinity,
    clock,
    post: (message) => {
      if (message.kind === 'step') steps.push(message.seconds);
    },
    // The first step is slow: kernels are compiled and memory is taken.
    stopAfter: () => (steps.length > 1 && clock() - startedMs > maxMs ? 0 : undefined),
  });
  return Math.min(...steps);
}
