"""Times each feature through each interface at many sizes, and lists the cliffs."""
