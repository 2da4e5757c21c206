/** Traces a custom loss or metric alone, with other batch sizes, to learn which axes hold the samples. */
import type { CaptureBackend } from '../../engine/capture/capture-backend.ts';
import { override } from '../../engine/override.ts';
import type { DType } from '../../engine/tensor.ts';
import { type Tensor, tf } from '../../engine/tf.ts';
import { GraphError } from '../../errors/graph-error.ts';
import { Recording } from '../recording.ts';
import {
  type Broadcast,
  failedBroadcast,
  rejectBatchBroadcasts,
  rejectFixedBatchBroadcasts,
  watchBroadcasts,
} from './broadcasts.ts';
import { type Mean, toRatio } from './mean.ts';
import type { LossTrace } from './mean-rule.ts';

/** The arguments of a custom loss. `y` and `prediction` may be lists or records of tensors. */
export interface LossArguments {
  y: unknown;
  prediction: unknown;
  weight: Tensor | undefined;
}

/** A call of a custom loss or metric. `loss` throws {@link GraphError} if the program's function fails. */
export interface CustomLossCall {
  loss: (given: LossArguments) => Mean[];
  given: LossArguments;
}

/**
 * A function is traced at this batch size and at twice this size, and both traces must have the same nodes. Tracing
 * turns a constant of more than 16 equal elements into a Fill node, so both sizes must be above 16.
 */
const tracedSamples = 17;

/**
 * Returns the two traces, or undefined if the function has its batch size hard-coded. This function starts new traces,
 * so call it only after the trace of the step has ended.
 * @param what names the function in errors, such as `the loss`
 * @throws GraphError if the function broadcasts the batch axis against another axis
 */
export function resizedTraces(
  backend: CaptureBackend,
  what: string,
  call: CustomLossCall,
): { single: LossTrace; double: LossTrace } | undefined {
  const single = traceWith(backend, call, tracedSamples);
  const double = traceWith(backend, call, 2 * tracedSamples);
  rejectBatchBroadcasts(what, tracedSamples, single.broadcasts, double.broadcasts);
  if (single.trace !== undefined && double.trace !== undefined) return { single: single.trace, double: double.trace };
  const [samples = 1] = ([call.given.prediction].flat()[0] as Tensor).shape;
  const unjudged = traceWith(backend, call, samples).broadcasts.slice(single.broadcasts.length);
  rejectFixedBatchBroadcasts(what, samples, unjudged);
  return undefined;
}

/** Traces a call for a batch of `samples` samples. If the function fails, only its broadcasts so far are returned. */
function traceWith(
  backend: CaptureBackend,
  { loss, given }: CustomLossCall,
  samples: number,
): { trace?: LossTrace; broadcasts: Broadcast[] } {
  const recording = new Recording(backend, new Map());
  const feeds: { value: number }[] = [];
  const feed = ({ shape, dtype }: Tensor) => {
    const tensor = recording.feed(shape.with(0, samples), dtype as DType);
    feeds.push({ value: recording.valueOf(tensor) });
    return tensor;
  };
  const broadcasts: Broadcast[] = [];
  // TensorFlow.js seeds each random tensor with Math.random, which tells the recording that the tensor is no constant.
  using _random = override(Math, { random: () => (recording.pendingSeed = 0.5) });
  // Raise the limit, so that stack traces reach past the frames of TensorFlow.js to the user's code.
  using _stacks = override(Error, { stackTraceLimit: 100 });
  using _broadcasts = watchBroadcasts(recording, broadcasts);
  try {
    const totals = backend.record(recording, () =>
      loss(mapTensors(given, feed) as LossArguments)
        .map((mean) => toRatio(mean, samples))
        .map(({ sum, count }) => ({ sum: recording.valueOf(sum), count: recording.valueOf(count) })),
    );
    const { values, nodes, constants, randomInputs } = recording;
    return { trace: { values, nodes, constants, randomInputs, feeds, totals }, broadcasts };
  } catch (error) {
    if (!(error instanceof GraphError)) throw error;
    return { broadcasts: [...broadcasts, ...failedBroadcast(error, broadcasts)] };
  }
}

export function mapTensors(value: unknown, map: (tensor: Tensor) => Tensor): unknown {
  if (value === undefined) return undefined;
  if (value instanceof tf.Tensor) return map(value);
  if (Array.isArray(value)) return value.map((each) => mapTensors(each, map));
  return Object.fromEntries(Object.entries(value as object).map(([name, each]) => [name, mapTensors(each, map)]));
}
