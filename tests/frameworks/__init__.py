"""The shared store under real web servers, process pools, shells and notebooks."""
