import type { Engine } from '../engine/engine.ts';
import type { Graph } from '../graph/graph.ts';
import type { Schedule } from '../memory/event.ts';
import type { Ledger } from '../memory/ledger.ts';
import { measureReuse, type Observation, type Reuse } from '../memory/measured-reuse.ts';
import { plannedReuse } from '../memory/planned-reuse.ts';

/** The step of a run that is watched, from 0. Engines have chosen their algorithms by then. */
export const watchedStep = 2;

interface Watched {
  graph: Graph;
  engine: Engine;
  ledger: Ledger;
}

/**
 * Notes the address of every buffer from now on. Call the returned function at the end of the step: it says how much
 * of the planned reuse there was, or undefined if the engine has no addresses. One step is enough, since each buffer
 * costs a call.
 */
export function watchReuse({ graph, engine, ledger }: Watched, { events }: Schedule): () => Reuse | undefined {
  const observed: Observation[] = [];
  let isPlaced = true;
  let hasBegun = false;
  ledger.watch({
    made(value, handle) {
      const place = engine.placeOf(handle);
      if (place === undefined) isPlaced = false;
      else observed.push({ kind: hasBegun ? 'made' : 'there', value, ...place });
    },
    freed: (value) => void observed.push({ kind: 'freed', value }),
  });
  hasBegun = true;
  return () => {
    ledger.watch(undefined);
    return isPlaced ? measureReuse(graph, plannedReuse(graph, events), observed) : undefined;
  };
}
