import{c as o}from"/assets/chunk-KRGXAB5I.js";import"/assets/chunk-63IDF2M2.js";import"/assets/chunk-APYTLKYL.js";export{o as SourceDialog};
