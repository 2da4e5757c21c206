import type { Resident } from '../../graph/graph.ts';
import type { Action } from '../../memory/event.ts';
import type { Outliner } from './outline.ts';
import { SegmentBuilder } from './segment-builder.ts';

/**
 * Plans the transposed copies of FP8 weights that stay in memory, so that the backward pass need not make them.
 * @returns the copies, and the actions that compute them before the first step
 */
export function keepTransposedCopies(outliner: Outliner): { residents: Resident[]; prologue: Action[] } {
  const { step, keptTransposes } = outliner;
  const prologue = keptTransposes.map((nodes) => {
    const segment = new SegmentBuilder(step);
    for (const { kernel, inputs, attrs, outputs } of nodes) {
      const copy = outputs[0]!;
      segment.assign(copy, segment.call(kernel, { x: segment.use(inputs['x'] as number) }, step.typeOf(copy), attrs));
    }
    return outliner.addNode(segment, { role: 'copy', layer: nodes[0]!.layer });
  });
  const residents = keptTransposes.flat().map(({ outputs }): Resident => ({ kind: 'transposed', value: outputs[0]! }));
  return { residents, prologue };
}
