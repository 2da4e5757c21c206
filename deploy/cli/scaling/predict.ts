import type { TrainingJobSpec } from '@hayate/crds/trainingjob.ts';
import type { AlgorithmSetting } from '@hayate/worker/communication/schedule/choose.ts';
import { sizes } from '@hayate/worker/communication/schedule/plan.ts';
import { type PredictedWorld, predictWorld } from '@hayate/worker/communication/schedule/predict-world.ts';
import type { LinkConstants } from '@hayate/worker/communication/types.ts';
import { outputBytes, planTraining } from '@hayate/worker/compile/build.ts';
import type { ProgramData } from '@hayate/worker/data/program-data.ts';
import type { Engine } from '@hayate/worker/engine/engine.ts';
import { failureOf } from '@hayate/worker/errors/classify.ts';
import { layersOf } from '@hayate/worker/graph/work.ts';
import { timeStep } from '@hayate/worker/rank/compute/time-step.ts';
import { CommandProblem } from '../problem.ts';

export interface ScalingAsked {
  worldSizes: readonly number[];
  bitsPerSecond: number;
  latencySeconds: number;
  /** Compute time of one rank per step. Measured on this machine if undefined. */
  stepSeconds: number | undefined;
}

/** How long steps take on other numbers of ranks, each with as many samples as now. */
export interface Scaling {
  asked: ScalingAsked;
  /** What a rank computes in a step. */
  computeSeconds: number;
  gradientBytes: number;
  /** One of so many steps exchanges gradients: `worlds` are about that one. */
  gradientAccumulationSteps: number;
  /** By index of a variable. */
  layerOf: readonly number[];
  worlds: readonly PredictedWorld[];
}

export interface ScalingRequest {
  asked: ScalingAsked;
  request: Parameters<typeof planTraining>[0];
  /** The workers' engine, where it is on this machine. */
  engine: Engine | undefined;
  openData: () => Promise<ProgramData>;
  isOnGpu: boolean;
  /** They share a link. */
  ranksPerHost: number;
  communication: Pick<TrainingJobSpec['communication'], 'order'> & { algorithm: AlgorithmSetting };
}

/** Time to handle a message, as workers measure it on Linux. */
const overheadSeconds = 4e-6;
/** Time to add a byte, as workers measure it on one core, and from the memory bandwidth of a GPU. */
const gammaSecondsPerByte = { cpu: 2e-10, gpu: 1e-12 };

/** Time to send a byte within a host, over its loopback device or NVLink. */
const localBetaSecondsPerByte = { cpu: 5e-10, gpu: 3e-12 };

/** Throws {@link CommandProblem} where a step has to be measured, and cannot be on this machine. */
export async function predictScaling(of: ScalingRequest): Promise<Scaling> {
  const { asked, request, isOnGpu, communication, ranksPerHost } = of;
  const computeSeconds = asked.stepSeconds ?? (await measured(of));
  const { graph, buckets, optimizer } = await planTraining({ ...request, alone: false }, outputBytes, isOnGpu);
  const constants: LinkConstants = {
    alphaSeconds: asked.latencySeconds,
    betaSecondsPerByte: (8 * ranksPerHost) / asked.bitsPerSecond,
    localBetaSecondsPerByte: localBetaSecondsPerByte[isOnGpu ? 'gpu' : 'cpu'],
    gammaSecondsPerByte: gammaSecondsPerByte[isOnGpu ? 'gpu' : 'cpu'],
    overheadSeconds,
  };
  const layers = layersOf(graph, computeSeconds);
  const training = { layers, buckets, constants, ranksPerHost, ...communication, ...sizes[isOnGpu ? 'gpu' : 'cpu'] };
  return {
    asked,
    computeSeconds,
    gradientBytes: layers.reduce((sum, layer) => sum + layer.gradientBytes, 0),
    gradientAccumulationSteps: optimizer.gradientAccumulationSteps ?? 1,
    layerOf: graph.variables.map(({ layer }) => layer),
    worlds: asked.worldSizes.map((worldSize) => predictWorld(training, worldSize)),
  };
}

async function measured({ request, engine, openData }: ScalingRequest): Promise<number> {
  const problem = (why: string, cause?: unknown) =>
    new CommandProblem(
      'BadInput',
      `a step cannot be measured here: ${why}; say how long one worker computes, as with --step-ms 100`,
      cause,
    );
  if (engine === undefined) throw problem('the engine that the workers use is not on this machine');
  try {
    return await timeStep({ ...request, engine, data: await openData() }, () => performance.now());
  } catch (error) {
    throw problem(failureOf(error, undefined).message, error);
  }
}
