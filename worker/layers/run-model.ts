import { cast, type Tensor, tidy } from '@tensorflow/tfjs-core';
import type { LayersModel, SymbolicTensor } from '@tensorflow/tfjs-layers';
import { kerasMaskOf, withMask } from './keras-masks.ts';
import { classTokensOf, packedRows } from './packed-rows.ts';

/**
 * The options that `layer.apply` got while the model was wired. Initial states are inputs of the layer instead, and a
 * model from Keras has null for an option that is not set.
 */
export function wiredOptions({ callArgs }: { callArgs?: object | undefined }): Record<string, unknown> {
  const options = Object.entries(callArgs ?? {}).filter(([name, value]) => name !== 'initialState' && value !== null);
  return Object.fromEntries(options);
}

/**
 * Runs each layer of a model once, in the order of TensorFlow.js's executor. That executor gives all layers one object
 * of options, in which masks and initial states stay behind, and it ignores the options that a layer was wired with.
 */
export function runModel(model: LayersModel, inputs: readonly Tensor[]): Tensor[] {
  const packed = packedRows();
  return tidy(() => {
    const values = new Map<SymbolicTensor, Tensor>();
    const uncast = new Map<SymbolicTensor, Tensor>();
    const store = (symbols: readonly SymbolicTensor[], tensors: readonly Tensor[]) =>
      symbols.forEach((symbol, at) => {
        const tensor = tensors[at] as Tensor;
        const { dtype } = symbol;
        uncast.set(symbol, tensor);
        values.set(symbol, dtype === tensor.dtype ? tensor : withMask(cast(tensor, dtype), kerasMaskOf(tensor)));
      });
    store(model.inputs, inputs);
    const pending = model.outputs.toReversed();
    for (let symbol = pending.at(-1); symbol !== undefined; symbol = pending.at(-1)) {
      if (values.has(symbol)) {
        pending.pop();
        continue;
      }
      const missing = symbol.inputs.filter((input) => !values.has(input));
      pending.push(...missing);
      if (missing.length > 0) continue;
      const { sourceLayer: layer, nodeIndex } = symbol;
      const whole = symbol.inputs.map((input) => values.get(input) as Tensor);
      const given = packed?.classTokenTail.has(symbol) ? whole.map((x) => classTokensOf(x, packed)) : whole;
      const outputs = layer.apply(given, wiredOptions(symbol)) as Tensor | Tensor[];
      store(layer.inboundNodes[nodeIndex]!.outputTensors, [outputs].flat());
    }
    return model.outputs.map((symbol) => uncast.get(symbol) as Tensor);
  });
}
