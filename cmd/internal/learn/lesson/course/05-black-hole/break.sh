#!/bin/bash
# The scenario has the narrow hop.
on h2 serve 80
