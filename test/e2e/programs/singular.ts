import { defineTraining } from 'hayate';
import small from './small.ts';

/** The loss is √0: finite, but its gradient is not. */
export default defineTraining({
  ...small,
  loss: (tf, y, prediction) => tf.sqrt(tf.mul(tf.mean(tf.squaredDifference(y, prediction)), 0)),
});
