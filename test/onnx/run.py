"""Checks and runs ONNX files. Reads a JSON list of {file, batches}, and prints outputs, operators and metadata."""

import collections
import json
import sys

import numpy as np
import onnx
import onnxruntime

DTYPES = {"tensor(float)": np.float32, "tensor(int32)": np.int32, "tensor(bool)": np.bool_}


def run(request):
    onnx.checker.check_model(request["file"], full_check=True)
    session = onnxruntime.InferenceSession(request["file"])
    batches = []
    for tensors in request["batches"]:
        feeds = {
            wanted.name: np.array(given["values"], float).astype(DTYPES[wanted.type]).reshape(given["shape"])
            for wanted, given in zip(session.get_inputs(), tensors, strict=True)
        }
        outputs = session.run(None, feeds)
        batches.append([{"shape": each.shape, "values": [repr(float(x)) for x in each.ravel()]} for each in outputs])
    graph = onnx.load(request["file"], load_external_data=False).graph
    return {
        "batches": batches,
        "operators": collections.Counter(node.op_type for node in graph.node),
        "inputs": {each.name: each.shape for each in session.get_inputs()},
        "outputs": [each.name for each in session.get_outputs()],
        "metadata": session.get_modelmeta().custom_metadata_map,
    }


def attempt(request):
    try:
        return run(request)
    except Exception as error:  # noqa: BLE001
        return {"error": str(error)}


json.dump([attempt(request) for request in json.load(sys.stdin)], sys.stdout)
