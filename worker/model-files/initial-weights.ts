import { poorFit } from '@hayate/crds/worker-config.ts';
import type { TrainingState } from '../checkpoint/state.ts';
import type { SavedModel, StateTensor } from '../graph/saved-model.ts';
import type { TrainingProgram } from '../program/define.ts';
import { ofProgram, ProgramError } from '../program/program-error.ts';
import { pytorchWeight, withRecurrentKernels } from './pytorch-weights.ts';

/** What a program names as its initial weights. Throws ProgramError. */
export function sourceOf({ initialWeights: source }: TrainingProgram, parameters: unknown): string | undefined {
  return ofProgram('initialWeights', () => (typeof source === 'function' ? source(parameters) : source));
}

/** How weights of a file fit a model, by their names. */
export interface Fit {
  state: TrainingState;
  matched: readonly string[];
  /** Weights of the model that keep their random values. Where the file has another shape, both shapes follow the name. */
  missing: readonly string[];
  /** Those of them that training does not change either, since their layer has `trainable: false`. */
  neverLearn: readonly string[];
  /** Weights of the file that the model does not have. */
  unused: readonly string[];
}

/**
 * Replaces weights of the state by those of `file` that have the same name and shape. The name may be Hayate's, that of
 * the layer, or PyTorch's. The state of the optimizer is not replaced. Throws ProgramError if no weight fits.
 */
export function withWeights(initial: TrainingState, weights: SavedModel['weights'], file: readonly StateTensor[]): Fit {
  const given = withRecurrentKernels(file);
  const byName = new Map(given.map((tensor) => [tensor.name, tensor]));
  const matched: string[] = [];
  const missing: string[] = [];
  const neverLearn: string[] = [];
  const used = new Set<string>();
  const fitted = new Map<string, StateTensor>();
  const { tensors, frozen = [] } = initial;
  const shapes = new Map([...tensors, ...frozen].map(({ name, shape }) => [name, shape]));
  const frozenNames = new Set(frozen.map(({ name }) => name));
  for (const { name, layersName } of weights) {
    const shape = shapes.get(name) ?? [];
    const found = byName.get(name) ?? byName.get(layersName) ?? pytorchWeight(name, shape, byName);
    if (found !== undefined) used.add(found.name);
    if (found?.shape.join() === shape.join()) {
      fitted.set(name, { ...found, name });
      matched.push(name);
      continue;
    }
    const both = found && ` ([${shape.join(', ')}] here, [${found.shape.join(', ')}] in the file)`;
    const label = name + (both ?? '');
    missing.push(label);
    if (frozenNames.has(name)) neverLearn.push(label);
  }
  const unused = given.filter((tensor) => !used.has(tensor.name)).map(({ name }) => name);
  const fit = (tensor: StateTensor) => fitted.get(tensor.name) ?? tensor;
  const state = { ...initial, tensors: tensors.map(fit), ...(initial.frozen && { frozen: frozen.map(fit) }) };
  const result = { state, matched, missing, neverLearn, unused };
  if (matched.length === 0) {
    const theirs = unused.length === 0 ? '' : `, the file ${list(unused)}; give your layers the names in the file`;
    const message = `initialWeights has none of the model's weights: the model has ${list(missing)}${theirs}`;
    throw new ProgramError('badWeights', message);
  }
  return result;
}

/** Whether this is probably a mistake: most weights start anew, or some keep random values for ever. */
export function isPoor({ matched, missing, neverLearn }: Fit): boolean {
  return matched.length < missing.length || neverLearn.length > 0;
}

/** What a user must know of the fit, and what to do. The first sentence says how many weights come from `source`. */
export function fitSentences(fit: Fit, source: string): string[] {
  const { matched, missing, neverLearn, unused } = fit;
  const total = matched.length + missing.length;
  const learning = missing.filter((name) => !neverLearn.includes(name));
  const share = missing.length === 0 ? `all ${total}` : `${matched.length} of the ${total}`;
  return [
    `${isPoor(fit) ? `${poorFit}only ` : ''}${share} weights of the model come from ${source}`,
    ...(learning.length === 0 ? [] : [`start anew: ${list(learning)}`]),
    ...(neverLearn.length === 0
      ? []
      : [`start anew and never learn, since their layers have trainable: false: ${list(neverLearn)}`]),
    ...(unused.length === 0 ? [] : [`in the file, but not in the model: ${list(unused)}`]),
    ...(missing.length === 0 || unused.length === 0
      ? []
      : ['to start a layer with weights of the file, give it the name that they have there']),
  ];
}

/** Most names that are listed. */
const shownNames = 6;

function list(names: readonly string[]): string {
  const more = names.length - shownNames;
  return names.slice(0, shownNames).join(', ') + (more > 0 ? ` and ${more} more` : '');
}
