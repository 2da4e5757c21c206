import type { Engine } from '../engine/engine.ts';
import type { Graph } from '../graph/graph.ts';
import type { Schedule } from '../memory/event.ts';
import type { Ledger } from '../memory/ledger.ts';
import { measureReuse, type Observation, type Reuse } from '../memory/measured-reuse.ts';
import { plannedReuse } from '../memory/planned-reuse.ts';

/** The zero-based step whose allocations are traced. Engines have chosen their algorithms by then. */
export const tracedStep = 2;

interface TraceContext {
  graph: Graph;
  engine: Engine;
  ledger: Ledger;
}

/**
 * Starts tracing buffer addresses. Call the returned function at the end of the step to get the measured reuse, or
 * undefined if the engine exposes no addresses. Only one step is traced, because each buffer costs an engine call.
 */
export function traceReuse({ graph, engine, ledger }: TraceContext, { events }: Schedule): () => Reuse | undefined {
  const observed: Observation[] = [];
  let hasAddresses = true;
  let hasBegun = false;
  ledger.watch({
    allocated(value, handle) {
      const range = engine.addressRangeOf(handle);
      if (range === undefined) hasAddresses = false;
      else observed.push({ kind: hasBegun ? 'allocated' : 'resident', value, ...range });
    },
    freed: (value) => void observed.push({ kind: 'freed', value }),
  });
  hasBegun = true;
  return () => {
    ledger.watch(undefined);
    return hasAddresses ? measureReuse(graph, plannedReuse(graph, events), observed) : undefined;
  };
}
