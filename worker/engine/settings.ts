export interface EngineSettings {
  device: 'cpu' | 'gpu';
  /**
   * Matmuls and convolutions round their inputs to a 10-bit (tf32, GPU only) or 7-bit (bfloat16) mantissa and
   * accumulate in float32. Only `xla` honors it.
   */
  precision: 'float32' | 'tf32' | 'bfloat16';
  /** Restricts `xla` on a GPU to kernels with bitwise reproducible results. */
  deterministic?: boolean;
}
