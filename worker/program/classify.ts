import { type EngineSettings } from '../engine/engine.ts';
import { AllReduceError, allReduceClasses } from '../errors/all-reduce-error.ts';
import { DataError } from '../errors/data-error.ts';
import { DataUnavailableError } from '../errors/data-unavailable.ts';
import { EngineError, type EngineErrorCode, outOfMemoryAdvice } from '../errors/engine-error.ts';
import { GraphError } from '../errors/graph-error.ts';
import { NonFiniteError } from '../errors/non-finite.ts';
import { ConfigurationError, ProgramError, textOf } from '../errors/program-error.ts';
import { type ComputeFailure, type FailureReason, reasonOf } from '../errors/termination.ts';
import { hasRefusedCredentials } from '../io/storage/storage-error.ts';
import { withLocation } from './error-location.ts';

type Class = ComputeFailure['class'];

const engineClasses: Readonly<Record<EngineErrorCode, Class>> = {
  kernelMissing: 'program',
  kernelFailed: 'program',
  outOfMemory: 'outOfMemory',
  engineMissing: 'engineMissing',
};

/**
 * Classifies an error from the compute thread and adds a user-facing message.
 * @param step number of completed steps
 * @param module path of the program's module, if any
 */
export function failureOf(error: unknown, step: number | undefined, module?: string): ComputeFailure {
  const failure = (
    cause: Class,
    code: Uncapitalize<FailureReason>,
    message: string,
    blamedRank?: number,
  ): ComputeFailure => ({
    kind: 'failed',
    class: cause,
    reason: reasonOf(code),
    message,
    step,
    blamedRank,
  });
  if (error instanceof DataError) return { ...error.failure, step };
  if (error instanceof DataUnavailableError) {
    const { message, blamedRank, isOutage } = error;
    return failure('dataUnavailable', isOutage ? 'serviceUnavailable' : 'dataUnavailable', message, blamedRank);
  }
  // If `fromPretrained` cannot reach the Hub, its error gets wrapped in another error. Classify the original error.
  if ((error instanceof ProgramError || error instanceof GraphError) && error.cause instanceof DataUnavailableError)
    return failureOf(error.cause, step);
  const volumeError = volumeErrorIn(error);
  if (volumeError !== undefined) return failure('configuration', 'volumeUnusable', volumeError.message);
  if (error instanceof ConfigurationError) return failure('configuration', error.code, error.message);
  if (error instanceof ProgramError || error instanceof GraphError) {
    const cause = error.code === 'dataThrew' ? 'dataFailed' : 'program';
    const isOfWeights = error.cause instanceof ProgramError && error.cause.code === 'badWeights';
    const message = withLocation(error.message, error, module);
    if (cause === 'dataFailed' && hasRefusedCredentials(error)) return failure(cause, 'credentialsRefused', message);
    return failure(cause, isOfWeights ? 'badWeights' : error.code, message);
  }
  if (error instanceof NonFiniteError) return { ...failure('nonFinite', error.code, error.message), step: error.step };
  if (error instanceof AllReduceError) {
    return failure(allReduceClasses[error.code], error.code, error.message, error.blamedRank);
  }
  if (error instanceof EngineError) return failure(engineClass(error), error.code, error.message);
  if (error instanceof RangeError && /allocation failed|out of memory|invalid array/i.test(error.message)) {
    return failure('outOfMemory', 'heapOutOfMemory', `${error.message}; ${outOfMemoryAdvice}`);
  }
  const message = error instanceof Error ? (error.stack ?? error.message) : textOf(error);
  return failure('program', 'unexpected', message);
}

/** Finds an unusable volume among the causes of `error`. The errors around it blame the model or the tokenizer. */
function volumeErrorIn(error: unknown): ProgramError | undefined {
  if (!(error instanceof ProgramError || error instanceof GraphError)) return undefined;
  return error instanceof ProgramError && error.code === 'volumeUnusable' ? error : volumeErrorIn(error.cause);
}

/**
 * Classifies an engine error. A kernel usually fails because of invalid arguments, so the program is at fault and a
 * restart cannot help. But the code INTERNAL means a CUDA error, such as a GPU falling off the bus. A kernel failure
 * with that code counts as a device failure.
 */
function engineClass({ code, retryable, cause }: EngineError): Class {
  if (code !== 'kernelFailed') return engineClasses[code];
  return retryable || (cause as NodeJS.ErrnoException | undefined)?.code === 'INTERNAL'
    ? 'deviceFailed'
    : engineClasses[code];
}

export function withDoctorHint(error: unknown, device: EngineSettings['device']): unknown {
  if (device !== 'gpu' || !(error instanceof EngineError) || error.code !== 'engineMissing') return error;
  if (error.message.includes('doctor')) return error;
  const { message, retryable } = error;
  const advice = 'npx hayate doctor checks the GPU, driver and libraries';
  return new EngineError('engineMissing', `${message}; ${advice}`, { retryable, cause: error });
}
