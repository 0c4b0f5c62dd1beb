/* The checks of invariants that protect data. They run in every build. See invariant.pxd. */
#pragma once
#include <Python.h>

__attribute__((cold, noinline, unused)) static void dengine_raise_violated(const char *rule) {
    PyObject *errors = PyImport_ImportModule("dengine.errors");
    PyObject *kind = errors ? PyObject_GetAttrString(errors, "InvariantError") : NULL;
    if (kind)
        PyErr_Format(kind,
                     "invariant violated: %s; the node stops to protect its data; please report "
                     "this bug",
                     rule);
    Py_XDECREF(kind);
    Py_XDECREF(errors);
}

#define dengine_invariant(holds, rule) \
    (__builtin_expect(!!(holds), 1) ? 0 : (dengine_raise_violated(rule), -1))
