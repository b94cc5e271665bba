import{c as o}from"/assets/chunk-6NQF66VT.js";import"/assets/chunk-243RBQTI.js";import"/assets/chunk-IJAL4AA2.js";export{o as SourceDialog};
