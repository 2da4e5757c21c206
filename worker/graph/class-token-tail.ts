import type { LayersModel, SymbolicTensor } from '../engine/tf.ts';
import { activityRegularizerOf } from '../engine/tfjs/patched-layers.ts';
import { isCustom, type Layer } from './layers.ts';

const tokenWiseClasses = new Set<unknown>(['Activation', 'Add', 'Dense', 'Dropout', 'LayerNormalization', 'LoraDense']);

/**
 * Finds the outputs of layers that can be computed for the class tokens alone, because they treat each token alone and
 * the model reads no other token of theirs. In an encoder's classifier, these follow the last attention.
 */
export function classTokenTail(model: LayersModel): ReadonlySet<SymbolicTensor> {
  const symbols = new Set(model.outputs);
  for (const symbol of symbols) for (const input of symbol.inputs) symbols.add(input);

  const tail = new Set<SymbolicTensor>();
  const readInFull = new Set(model.outputs);
  // A symbol is created after its inputs, so this order visits all its readers first.
  for (const symbol of [...symbols].sort((a, b) => b.id - a.id)) {
    if (stockClassOf(symbol.sourceLayer) === 'ClassTokenPooling') continue;
    if (!readInFull.has(symbol) && isTokenWise(symbol)) tail.add(symbol);
    else for (const input of symbol.inputs) readInFull.add(input);
  }
  return tail;
}

const stockClassOf = (layer: Layer) => (isCustom(layer) ? undefined : layer.getClassName());

/** The settings with which a layer of these classes may see several tokens. */
interface Settings {
  activation?: object;
  axis?: number | number[];
  noiseShape?: number[] | null;
}

function isTokenWise({ sourceLayer: layer, inputs, shape }: SymbolicTensor): boolean {
  if (!tokenWiseClasses.has(stockClassOf(layer))) return false;
  const { activation, axis = -1, noiseShape } = layer as Settings;
  if (noiseShape || activityRegularizerOf(layer) || (activation && isCustom(activation))) return false;
  const isOverFeatures = [axis].flat().every((each) => each === -1 || each === 2);
  return isOverFeatures && inputs.every((input) => input.rank === 3 && input.shape[1] === shape[1]);
}
