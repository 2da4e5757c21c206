/** A CEL validation rule of the CRD. `message` is shown to the user if the rule fails. */
export interface CelRule {
  rule: string;
  message: string;
  fieldPath?: string;
  reason?: 'FieldValueInvalid' | 'FieldValueRequired' | 'FieldValueForbidden' | 'FieldValueDuplicate';
}

/** Schema metadata that attaches CEL rules to a field. */
export const cel = (...rules: CelRule[]) => ({ 'x-kubernetes-validations': rules });
