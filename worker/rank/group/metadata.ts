import type { History } from '../../checkpoint/history.ts';
import type { JobIdentity } from '../../checkpoint/identity.ts';
import { countersOf, type TrainingState } from '../../checkpoint/state.ts';

export interface StateMetadata extends Omit<TrainingState, 'tensors' | 'frozen'> {
  history?: History | undefined;
  identity?: JobIdentity | undefined;
  /** Kept outside `history`, because rank 0 has no history yet when it starts from step 0. */
  warnings?: History['warnings'];
}

/** Size limit of the encoded metadata. One gRPC message must hold the metadata twice, plus all peer addresses. */
const maxCharacters = 256 << 10;

/**
 * Encodes metadata as JSON, without the timeline and the memory profile. If the JSON is longer than `maxCharacters`,
 * drops every second validation result until it fits.
 */
export function encodeMetadata(metadata: StateMetadata): string {
  const { earlyStopping, history, identity, warnings } = metadata;
  for (let validations = history?.validations ?? []; ; ) {
    const curves = history && { ...history, validations, timeline: undefined, memory: undefined };
    const text = JSON.stringify({ ...countersOf(metadata), earlyStopping, identity, warnings, history: curves });
    if (text.length <= maxCharacters || validations.length <= 3) return text;
    const best = validations.findLast(({ isBest }) => isBest);
    validations = validations.filter((each, at) => at % 2 === 0 || each === best);
  }
}

export function decodeMetadata(text: string): StateMetadata {
  // JSON.stringify wrote each NaN as null, so convert null back to NaN.
  return JSON.parse(text, (_, value: unknown) => value ?? Number.NaN) as StateMetadata;
}
