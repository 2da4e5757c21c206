import { elementsOf, type HostData } from '../engine/tensor.ts';
import { drawInto, uniformOf } from '../graph/draw.ts';
import type { Draw, Node, Value } from '../graph/graph.ts';
import type { Event, Schedule } from '../memory/event.ts';
import { withEvent } from '../memory/explain.ts';
import type { StepRecorder } from '../timeline/recorder.ts';
import type { Reading, StepContext } from './step-context.ts';

export interface StepResult {
  /** Seconds for which this thread waited for sums. */
  exposedSeconds: number;
  /** Values that the plan reads: the loss, or the outputs of a forward pass. */
  read: Reading[];
}

/**
 * Runs one training step, counted from 0. It follows the plan event by event, and decides nothing. The sums that update
 * the weights are those of the previous step. `batch` is in the order of the graph's feeds. `recorder` notes when each
 * event happens.
 */
export function trainStep(
  { events, liveBytes }: Schedule,
  on: StepContext,
  batch: readonly HostData[],
  step: number,
  recorder?: StepRecorder,
): StepResult {
  const result: StepResult = { exposedSeconds: 0, read: [] };
  const now: Now = { batch, step, result, isTimed: recorder?.step === step + 1 };
  for (const [index, event] of events.entries()) {
    recorder?.before(event);
    try {
      perform[event.kind](event as never, on, now);
    } catch (error) {
      throw withEvent(error, on.graph, { events, liveBytes }, index);
    }
    on.ledger.compare(event, liveBytes[index] as number);
  }
  recorder?.pause();
  return result;
}

/** What changes from step to step. */
interface Now {
  batch: readonly HostData[];
  step: number;
  result: StepResult;
  isTimed: boolean;
}

/** What happens at each kind of event. */
const perform: { [K in Event['kind']]: (event: Extract<Event, { kind: K }>, on: StepContext, now: Now) => void } = {
  feed: ({ value, feed }, on, { batch }) => upload(on, value, batch[feed] as HostData),
  draw: ({ value, draw }, on, { step }) => drawNumbers(on, value, draw, step),
  run: ({ node: id }, { graph, engine, ledger }) => {
    const node = graph.nodes[id] as Node;
    ledger.holdAll(node.outputs, engine.run(node, ledger.inputsOf(node)));
  },
  free: ({ value }, { ledger }) => ledger.release(value),
  read: ({ value }, { ledger, reader }, { result }) => {
    result.read.push(reader(ledger.handleOf(value), result.read.length));
  },

  // A gradient leaves in a bucket, which is exchanged while this thread goes on.
  markReady: (event, { sums, ledger }) => sums.markReady(event, ledger.handleOf(event.value)),
  pack: ({ bucket, elements }, { sums }) => sums.pack(bucket, elements),
  submit: ({ bucket }, { sums }, { isTimed }) => sums.submit(bucket, isTimed),

  // The next step takes the bucket's sum into the weights, right before it uses them.
  await: ({ bucket }, { sums }, { result }) => {
    result.exposedSeconds += sums.await(bucket);
  },
  update: (event, { optimizer, sums }, { step }) =>
    optimizer.update(event.variable, sums.sumOf(event), step - 1, event.first, event.pass),
  average: (event, { optimizer, sums }, { step }) =>
    optimizer.average(event.variable, sums.sumOf(event), step - 1, event.first),
  release: ({ bucket }, { sums }) => sums.release(bucket),
  constrain: ({ variable }, on, { step }) => on.constrain(variable, step),

  // What stays on this rank: updates where there is no other, and gradients that are added up over several steps.
  apply: ({ variable, value, pass }, { optimizer, ledger }, { step }) =>
    optimizer.apply(variable, ledger.handleOf(value), step, pass),
  accumulate: ({ variable, value, isLast }, { optimizer, ledger }, { step }) =>
    optimizer.assign(variable, ledger.handleOf(value), isLast ? 0 : 1, step),
};

function upload({ graph, engine, ledger }: StepContext, id: number, data: HostData): void {
  const { shape, dtype } = graph.values[id] as Value;
  ledger.hold(id, engine.upload(data, shape, dtype));
}

function drawNumbers(on: StepContext, id: number, index: number, step: number): void {
  const { graph, engine, ledger, seed, rank } = on;
  const { shape } = graph.values[id] as Value;
  const drawn = graph.draws[index] as Draw;
  const uniform = uniformOf(drawn, index, { seed, step, rank });
  if (uniform !== undefined) return ledger.hold(id, engine.uniform(shape, uniform));
  const numbers = new Float32Array(elementsOf(shape));
  drawInto(drawn, index, { seed, step, rank }, numbers);
  upload(on, id, numbers);
}
