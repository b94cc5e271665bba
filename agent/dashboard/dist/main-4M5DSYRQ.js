import{d as r,ea as o,ne as e,tb as m}from"/assets/chunk-ZGILT6OC.js";addEventListener("hashchange",o);o().then(()=>r(m(e,{}),document.body));
