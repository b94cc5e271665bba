import{c as o}from"/assets/chunk-3EAYBIUS.js";import"/assets/chunk-MZBBDEXW.js";import"/assets/chunk-UNSGN6KH.js";export{o as SourceDialog};
