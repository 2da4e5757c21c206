import { AllReduceError, allReduceClasses } from '../communication/all-reduce-error.ts';
import { EngineError, type EngineErrorCode, type EngineSettings } from '../engine/engine.ts';
import { isAddonError } from '../engine/install/addon-api.ts';
import { GraphError } from '../graph/graph-error.ts';
import { withPlace } from '../program/place.ts';
import { ConfigurationError, ProgramError, textOf } from '../program/program-error.ts';
import { DataError } from './data-error.ts';
import { NonFiniteError } from './non-finite.ts';
import type { ComputeFailure } from './termination.ts';

type Class = ComputeFailure['class'];

const engineClasses: Readonly<Record<EngineErrorCode, Class>> = {
  kernelMissing: 'program',
  kernelFailed: 'program',
  outOfMemory: 'outOfMemory',
  engineMissing: 'engineMissing',
};

/**
 * Describes an error of the compute thread, for the operator and for people.
 * @param step steps done
 * @param module path of the program's module, if it has one
 */
export function failureOf(error: unknown, step: number | undefined, module?: string): ComputeFailure {
  const failure = (cause: Class, code: string, message: string, blamedRank?: number): ComputeFailure => ({
    kind: 'failed',
    class: cause,
    reason: `${code.charAt(0).toUpperCase()}${code.slice(1)}`,
    message,
    step,
    blamedRank,
  });
  if (error instanceof DataError) return { ...error.failure, step };
  if (error instanceof ConfigurationError) return failure('configuration', error.code, error.message);
  if (error instanceof ProgramError || error instanceof GraphError) {
    return failure('program', error.code, withPlace(error.message, error, module));
  }
  if (error instanceof NonFiniteError) return { ...failure('nonFinite', error.code, error.message), step: error.step };
  if (error instanceof AllReduceError) {
    return failure(allReduceClasses[error.code], error.code, error.message, error.blamedRank);
  }
  if (error instanceof EngineError) return failure(engineClass(error), error.code, error.message);
  if (error instanceof RangeError && /allocation failed|out of memory|invalid array/i.test(error.message)) {
    return failure('outOfMemory', 'heapOutOfMemory', `${error.message}; lower globalBatchSize or use more workers`);
  }
  const message = error instanceof Error ? (error.stack ?? error.message) : textOf(error);
  return failure('program', 'unexpected', message);
}

/**
 * When a kernel refuses its arguments, the program is wrong and a restart does not help. But the addon reports errors
 * of CUDA itself as INTERNAL, as when a GPU has fallen off the bus. Then the device has failed.
 */
function engineClass({ code, retryable, cause }: EngineError): Class {
  if (code !== 'kernelFailed') return engineClasses[code];
  return retryable || (isAddonError(cause) && cause.code === 'INTERNAL') ? 'deviceFailed' : engineClasses[code];
}

/** Adds to the error of a GPU engine that could not be opened the command that finds out more. */
export function withDoctor(error: unknown, device: EngineSettings['device']): unknown {
  if (device !== 'gpu' || !(error instanceof EngineError) || error.code !== 'engineMissing') return error;
  if (error.message.includes('doctor')) return error;
  const { message, retryable } = error;
  const advice = 'npx hayate native doctor says what was found of GPU, driver and libraries';
  return new EngineError('engineMissing', `${message}; ${advice}`, { retryable, cause: error });
}
