/** One named float32 tensor of the training state: a variable, or an optimizer slot `<variable>/<slot>`. */
export interface StateTensor {
  name: string;
  shape: readonly number[];
  data: Float32Array;
}

/** A model in the TensorFlow.js Layers format. */
export interface SavedModel {
  /** The `modelTopology` for tf.loadLayersModel. */
  topology: Readonly<Record<string, unknown>>;
  /** All weights in layer order, with their checkpoint names and their tf.layers names. */
  weights: readonly { name: string; layersName: string }[];
}
