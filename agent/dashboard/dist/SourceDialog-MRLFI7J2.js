import{c as o}from"/assets/chunk-UQBD3KMC.js";import"/assets/chunk-RMKBI6HE.js";import"/assets/chunk-XFAYBJRJ.js";export{o as SourceDialog};
