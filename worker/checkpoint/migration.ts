import type { TensorSpec } from '../graph/saved-model.ts';
import type { Layout } from './format.ts';
import { allTensors, type StateLayout, withoutSlots } from './state-buffer.ts';

/*
 * Format 1 differs from format 2 only for some models. It numbers equal names inside a wrapper or a custom layer with
 * the trainable weights first. It lacks the inner weights that a custom layer does not list. And it may store as frozen
 * a weight that now changes, or the reverse. A saved topology does not show what is inside a custom layer, so the
 * migration needs the program's model, and happens when a job resumes.
 */

/**
 * For each tensor of the state, its name in the checkpoint. The name is empty if the checkpoint lacks the tensor, which
 * then gets the value of its initializer.
 */
export type Migration = Readonly<Record<string, string>>;

export const isOfFormat1 = ({ model }: Pick<Layout, 'model'>) =>
  model !== undefined && model.weightNaming === undefined;

/**
 * Plans how to fill `state` from a checkpoint of format 1. Returns undefined if the checkpoint can be read as it is, or
 * if it is of another model.
 * @param formerNames see `LoadingRules`
 */
export function planMigration(
  stored: Layout,
  state: StateLayout,
  formerNames: Readonly<Record<string, string>>,
): Migration | undefined {
  if (!isOfFormat1(stored)) return undefined;
  const referenced = new Set(stored.referenced.map(({ name }) => name));
  const targets = allTensors(state).filter(({ name }) => !referenced.has(name));
  const weights = new Set(withoutSlots(targets).map(({ name }) => name));
  const formerName = (name: string): string => {
    if (weights.has(name)) return formerNames[name] ?? name;
    const slash = name.lastIndexOf('/');
    return formerName(name.slice(0, slash)) + name.slice(slash);
  };
  const sources = [...stored.tensors, ...stored.frozen];
  const isAsBefore = stored.tensors.length === state.tensors.length && namesOf(sources) === namesOf(targets);
  if (isAsBefore && targets.every(({ name }) => formerName(name) === name)) return undefined;

  const shapes = new Map(sources.map(({ name, shape }) => [name, shape.join()]));
  const wasFrozen = new Set(stored.frozen.map(({ name }) => name));
  const isFrozen = new Set(state.frozen?.map(({ name }) => name));
  const kept = targets.filter(({ name }) => formerName(name) !== '');
  const fits = ({ name, shape }: TensorSpec) => {
    const mayMove = Object.hasOwn(formerNames, name) || /\/moving_(mean|variance)(_\d+)?$/.test(name);
    const hasMoved = isFrozen.has(name) !== wasFrozen.has(formerName(name));
    return shapes.get(formerName(name)) === shape.join() && (mayMove || !hasMoved);
  };
  if (kept.length !== sources.length || !kept.every(fits)) return undefined;
  return Object.fromEntries(targets.map(({ name }) => [name, formerName(name)]));
}

const namesOf = (tensors: readonly TensorSpec[]) => JSON.stringify(tensors.map(({ name }) => name));
