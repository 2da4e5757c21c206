import type { TrainingJobSpec } from '@hayate/crds/trainingjob.ts';
import type { AlgorithmSetting } from '../communication/schedule/choose.ts';
import { sizes } from '../communication/schedule/plan.ts';
import { predictWorld } from '../communication/schedule/predict-world.ts';
import type { LinkConstants } from '../communication/types.ts';
import { outputBytes, planTraining } from '../compile/build.ts';
import type { ProgramData } from '../data/program-data.ts';
import type { Engine } from '../engine/engine.ts';
import { failureOf } from '../errors/classify.ts';
import { layersOf } from '../graph/work.ts';
import { DryRunError, type Scaling, type ScalingOptions } from './prediction.ts';
import { timeStep } from './time-step.ts';

export interface ScalingRequest {
  options: ScalingOptions;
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

/** Throws {@link DryRunError} where a step has to be measured, and cannot be on this machine. */
export async function predictScaling(of: ScalingRequest): Promise<Scaling> {
  const { options, request, isOnGpu, communication, ranksPerHost } = of;
  const computeSeconds = options.stepSeconds ?? (await measured(of));
  const { graph, buckets, optimizer } = await planTraining({ ...request, alone: false }, outputBytes, isOnGpu);
  const constants: LinkConstants = {
    alphaSeconds: options.latencySeconds,
    betaSecondsPerByte: (8 * ranksPerHost) / options.bitsPerSecond,
    localBetaSecondsPerByte: localBetaSecondsPerByte[isOnGpu ? 'gpu' : 'cpu'],
    gammaSecondsPerByte: gammaSecondsPerByte[isOnGpu ? 'gpu' : 'cpu'],
    overheadSeconds,
  };
  const layers = layersOf(graph, computeSeconds);
  const training = { layers, buckets, constants, ranksPerHost, ...communication, ...sizes[isOnGpu ? 'gpu' : 'cpu'] };
  return {
    options,
    computeSeconds,
    gradientBytes: layers.reduce((sum, layer) => sum + layer.gradientBytes, 0),
    gradientAccumulationSteps: optimizer.gradientAccumulationSteps ?? 1,
    layerOf: graph.variables.map(({ layer }) => layer),
    worlds: options.worldSizes.map((worldSize) => predictWorld(training, worldSize)),
  };
}

async function measured({ request, engine, openData }: ScalingRequest): Promise<number> {
  const problem = (why: string, cause?: unknown) =>
    new DryRunError(`a step cannot be measured here: ${why}; say how long one worker computes, as with --step-ms 100`, {
      cause,
    });
  if (engine === undefined) throw problem('the engine that the workers use is not on this machine');
  try {
    return await timeStep({ ...request, engine, data: await openData() }, () => performance.now());
  } catch (error) {
    throw problem(failureOf(error, undefined).message, error);
  }
}
