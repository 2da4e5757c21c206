/** One named float32 tensor of the training state: a variable, or an optimizer slot `<variable>/<slot>`. */
export interface StateTensor {
  name: string;
  shape: readonly number[];
  data: Float32Array;
}

/** The layers of a model as TensorFlow.js describes them. */
export interface SavedModel {
  /** What tf.loadLayersModel builds the layers from. */
  topology: Readonly<Record<string, unknown>>;
  /** All weights in the order of the layers: their names in this file, and those that the layers know them by. */
  weights: readonly { name: string; layersName: string }[];
}
