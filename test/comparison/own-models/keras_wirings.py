"""Trains the wirings of wirings.ts with Keras 3. Reads them as JSON, and prints their losses and predictions."""

import json
import os
import sys
import warnings

os.environ["KERAS_BACKEND"] = "torch"
warnings.simplefilter("ignore")

import keras  # noqa: E402
import numpy as np  # noqa: E402
from keras import layers  # noqa: E402

LENGTH = 4
UNITS = 3


# Keras 3.16 loses a mask in three places where Keras 2 and TensorFlow.js keep it: after an RNN that returns sequences,
# after TimeDistributed, and in an RNN that gets an initial state. The next two definitions restore it.
def passing_masks(layer):
    layer.supports_masking = True
    return layer


class Decoder(layers.SimpleRNN):
    def call(self, sequences, initial_state=None, sequences_mask=None, training=False):
        return super().call(sequences, initial_state=initial_state, mask=sequences_mask, training=training)


def build(wiring, weights):
    inputs = {
        "question": keras.Input((LENGTH,), dtype="int32"),
        "answer": keras.Input((LENGTH,), dtype="int32"),
        "series": keras.Input((LENGTH, UNITS)),
    }
    values = dict(inputs)
    owners = {}

    def own(layer):
        owners[name] = layer
        return layer

    def nested(layer, x):
        inner = keras.Input(x.shape[1:], dtype=x.dtype)
        return keras.Model(inner, layer(inner))(x)

    builders = {
        "embedding": lambda x: own(layers.Embedding(6, UNITS, mask_zero=True))(x),
        "nestedEmbedding": lambda x: nested(own(layers.Embedding(6, UNITS, mask_zero=True)), x),
        "masking": lambda x: layers.Masking()(x),
        "dense": lambda x: own(layers.Dense(UNITS, activation="tanh"))(x),
        "eachStep": lambda x: own(passing_masks(layers.TimeDistributed(layers.Dense(UNITS))))(x),
        "normalization": lambda x: own(layers.BatchNormalization(momentum=0.5, epsilon=0.1))(x),
        "lstm": lambda x: own(passing_masks(layers.LSTM(UNITS, return_sequences=True)))(x),
        "nestedLstm": lambda x: nested(own(passing_masks(layers.LSTM(UNITS, return_sequences=True))), x),
        "residual": lambda x: layers.Add()([x, own(layers.Dense(UNITS))(x)]),
        "convolution": lambda x: own(layers.Conv1D(UNITS, 3, padding="same"))(x),
        "repeat": lambda x: layers.RepeatVector(LENGTH)(x),
        "lastState": lambda x: own(layers.LSTM(UNITS))(x),
        "bothWays": lambda x: own(layers.Bidirectional(layers.LSTM(UNITS), merge_mode="sum"))(x),
        "eachBothWays": lambda x: own(
            passing_masks(layers.Bidirectional(layers.LSTM(UNITS, return_sequences=True), merge_mode="sum"))
        )(x),
        "decoder": lambda x, state: own(Decoder(UNITS))(x, initial_state=[state]),
        "average": lambda x: layers.GlobalAveragePooling1D()(x),
        "maximum": lambda x: layers.GlobalMaxPooling1D()(x),
        "flat": lambda x: own(layers.Dense(UNITS))(layers.Flatten()(x)),
    }
    for step in wiring:
        name = step["name"]
        values[name] = builders[step["kind"]](*(values[each] for each in step["inputs"]))
    vectors = [values[step["name"]] for step in wiring if len(values[step["name"]].shape) == 2]
    name = "head"
    output = own(layers.Dense(1))(vectors[0] if len(vectors) == 1 else layers.Concatenate()(vectors))
    for name, layer in owners.items():
        pairs = zip(weights[name], layer.weights, strict=True)
        layer.set_weights([np.reshape(data, weight.shape) for data, weight in pairs])
    return keras.Model(list(inputs.values()), output)


request = json.load(sys.stdin)
x = [
    np.reshape(request["x"]["question"], (-1, LENGTH)).astype("int32"),
    np.reshape(request["x"]["answer"], (-1, LENGTH)).astype("int32"),
    np.reshape(request["x"]["series"], (-1, LENGTH, UNITS)).astype("float32"),
]
y = np.reshape(request["y"], (-1, 1)).astype("float32")
results = []
for case in request["cases"]:
    model = build(case["wiring"], case["weights"])
    model.compile(optimizer=keras.optimizers.SGD(request["learningRate"]), loss="mse")
    losses = model.fit(x, y, batch_size=len(y), epochs=request["steps"], shuffle=False, verbose=0).history["loss"]
    results.append({"losses": losses, "predictions": model.predict(x, verbose=0).ravel().tolist()})
print(json.dumps(results))
