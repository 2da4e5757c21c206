import { ProgramError } from '../../errors/program-error.ts';
import type { LoadingRules } from '../../graph/saved-model.ts';
import { placeWeights } from '../../graph/weight-names.ts';
import type { SourceTensor, StreamedTensor } from './source-tensor.ts';

/*
 * In the files of Hayate 0.7, the number in a name such as `timedistributed1/kernel_2` depends on which layers were
 * frozen. The topology tells the layers of a wrapped model apart, but not those inside a custom layer.
 */

interface FormerModel {
  topology: unknown;
  weights: readonly { name: string; layersName: string }[];
}

/** Gives the weights of wrapped models their current names, and marks all others. */
export function withCurrentNames(tensors: readonly StreamedTensor[], model?: FormerModel): StreamedTensor[] {
  const { topology, weights = [] } = model ?? {};
  const placed = placeWeights(
    topology,
    weights.map(({ layersName }) => layersName),
  );
  const current = new Map(placed.flatMap(({ name, isWrapped }, at) => (isWrapped ? [[weights[at]!.name, name]] : [])));
  return tensors.map((tensor) => {
    const name = current.get(tensor.name);
    return name === undefined ? { ...tensor, hasFormerName: true } : { ...tensor, name };
  });
}

/** Throws ProgramError if a weight of the model could be either of two weights in a file of Hayate 0.7. */
export function rejectAmbiguousNames(
  sources: ReadonlyMap<string, SourceTensor>,
  missing: ReadonlySet<string>,
  { formerNames }: LoadingRules,
): void {
  const isRenumbered = (name: string) => (formerNames[name] || name) !== name;
  const isAmbiguous = (name: string) => isRenumbered(name) || missing.has(`${name}_2`);
  const [name] = [...sources].find(([each, source]) => 'hasFormerName' in source && isAmbiguous(each)) ?? [];
  if (name === undefined) return;
  throw new ProgramError(
    'badWeights',
    `initialWeights comes from Hayate 0.7, where ${name} could be the weight of another inner layer, depending on which were frozen; run the earlier program again with checkpoint.resumeFrom, and use the model that it exports, or load model.json with tf.loadLayersModel`,
  );
}
