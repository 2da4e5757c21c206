import { type BuildRequest, buildTraining } from '../compile/build.ts';
import { singleRankReducer } from '../step/loopback.ts';
import { runTraining } from '../step/run.ts';

const maxSteps = 20;
const maxMs = 3000;

/**
 * Measures the single-rank step time in seconds. Runs a few steps and returns the fastest, since other processes can
 * only slow a step down. An asynchronous engine may report two steps at once, so its steps are averaged instead.
 * Throws the same errors as {@link buildTraining}.
 * @param clock monotonic milliseconds
 */
export async function timeStep(request: BuildRequest, clock: () => number): Promise<number> {
  const training = await buildTraining({ ...request, singleRank: true });
  const steps: number[] = [];
  const startedMs = clock();
  await runTraining({
    training,
    reducer: singleRankReducer(training),
    state: training.initial,
    rank: 0,
    worldSize: 1,
    steps: maxSteps,
    checkpointEverySteps: Infinity,
    clock,
    post: (message) => {
      if (message.kind === 'step') steps.push(message.seconds);
    },
    // The first step is slow because it compiles kernels and allocates memory.
    stopAfter: () => (steps.length > 1 && clock() - startedMs > maxMs ? 0 : undefined),
  });
  if (request.engine.compiler === undefined) return Math.min(...steps);
  return steps.slice(1).reduce((sum, seconds) => sum + seconds) / (steps.length - 1);
}
