/**
 * Warnings that users cannot act on: tf.layers notes about initializers and initial states, and duplicate registrations
 * by a second copy of TensorFlow.js.
 */
const hints =
  /^Orthogonal initializer|was passed non-serializable keyword arguments|already registered|^Platform node has already/;

/** Runs `body` and suppresses the warnings that match {@link hints}. */
export async function withoutTfjsWarnings<T>(body: () => Promise<T>): Promise<T> {
  const before = console.warn;
  console.warn = (...words: unknown[]) => {
    if (!hints.test(String(words[0]))) before(...words);
  };
  try {
    return await body();
  } finally {
    console.warn = before;
  }
}
