import { type LabelRequest, planMapping } from '../class-labels.ts';
import { labelLookup } from '../label-lookup.ts';

type Use = 'isTrained' | 'trainsHead';

/** Plans the mapping of a source, by default of a trained one, and looks each of its labels up. */
export function mapLabels(request: Omit<LabelRequest, Use> & Partial<Pick<LabelRequest, Use>>) {
  const { mapping, doubts } = planMapping({ isTrained: true, trainsHead: true, ...request });
  return { classOf: request.source.labels.map(labelLookup(request.classes, mapping)), doubts };
}
